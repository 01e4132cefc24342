/* Starting a script and collecting its result without going through lupa (node/scripting/engine.py). */

#include "lua.h"
#include <dlfcn.h>
#include <math.h>

#define ARGUMENTS_MAX 1000000
#define CODEC_HEAP_MAX_KB 32768 /* in a larger heap, one step of `lua.next` can take milliseconds */
#define CODEC_WORK_MAX (1 << 30) /* a document's bytes times the heap's kilobytes, which bounds all those steps */

struct lua_api lua;
Script *native_script;

/* lua.h copies constants from Lua 5.1's headers and assumes that numbers are doubles. Check both on a scratch state. */
static bool check_lua_abi(void *library) {
    lua_State *(*new_state)(void) = NULL;
    *(void **)&new_state = dlsym(library, "luaL_newstate");
    lua_State *L = new_state == NULL ? NULL : new_state();
    if (L == NULL) {
        return false;
    }
    lua.pushnumber(L, 0.1);
    lua.pushlstring(L, "", 0);
    bool ok = lua.type(L, 1) == TYPE_NUMBER && lua.tonumber(L, 1) == 0.1 && lua.type(L, 2) == TYPE_STRING
        && lua.type(L, REGISTRY) == TYPE_TABLE && lua.gc(L, COUNT_KB, 0) > 0;
    lua.close(L);
    return ok;
}

static PyObject *bind_lua(PyObject *module, PyObject *path) {
    const char *name = PyUnicode_AsUTF8(path);
    void *library = name != NULL ? dlopen(name, RTLD_NOW | RTLD_NOLOAD) : NULL;
    if (name == NULL) {
        return NULL;
    }
    bool found = library != NULL;
#define FIND_LUA(result, name, parameters) \
    found = found && (*(void **)&lua.name = dlsym(library, "lua_" #name)) != NULL;
    EACH_LUA(FIND_LUA)
    found = found && (*(void **)&lua.ref = dlsym(library, "luaL_ref")) != NULL && check_lua_abi(library);
    if (!found) {
        lua.ref = NULL;
    }
    return PyBool_FromLong(found);
}

/* A Lua state and references into its registry. The Engine stores this struct as bytes. */
typedef struct {
    lua_State *state;
    int start;     /* `exports.run` in sandbox.lua */
    int functions; /* the table of scripts by number */
    int enter;     /* `enter` below */
} Interpreter;

static inline Interpreter interpreter_of(PyObject *engine) {
    Interpreter interpreter;
    memcpy(&interpreter, PyBytes_AS_STRING(FIELD(engine, engine, _interpreter)), sizeof interpreter);
    return interpreter;
}

/* The arguments and result of one script run. */
typedef struct {
    Script script;
    Interpreter interpreter;
    int number;
    bool is_eval;
    long resp;
    Py_ssize_t keys;
    PyObject *args; /* list of bytes; the keys, followed by the arguments */
    PyObject *result;
} Start;

static void push_strings(lua_State *L, PyObject *values, Py_ssize_t first, Py_ssize_t end) {
    lua.createtable(L, (int)(end - first), 0);
    for (Py_ssize_t i = first; i < end; i++) {
        PyObject *value = PyList_GET_ITEM(values, i);
        lua.pushlstring(L, PyBytes_AS_STRING(value), (size_t)PyBytes_GET_SIZE(value));
        lua.rawseti(L, -2, (int)(i - first + 1));
    }
}

static PyObject *bytes_at(lua_State *L, int index) {
    size_t size = 0;
    const char *text = lua.type(L, index) == TYPE_STRING ? lua.tolstring(L, index, &size) : "";
    return PyBytes_FromStringAndSize(text, (Py_ssize_t)size);
}

/* Convert the values that `finish` in sandbox.lua returned to an `Outcome`. */
static PyObject *result_of(lua_State *L) {
    size_t size = 0;
    const char *text;
    switch (lua.gettop(L)) {
    case 1:
        if (lua.type(L, 1) == TYPE_NUMBER) {
            return native_integer(native_lua_integer(lua.tonumber(L, 1)));
        }
        text = lua.type(L, 1) == TYPE_STRING ? lua.tolstring(L, 1, &size) : "";
        return native_bulk(text, (Py_ssize_t)size);
    case 2: return bytes_at(L, 1);
    default:
        return Py_BuildValue("(NONi)", bytes_at(L, 1), lua.toboolean(L, 2) ? Py_True : Py_False, bytes_at(L, 3),
                             (int)lua.tonumber(L, 4));
    }
}

/* Runs inside lua.pcall, so that a Lua error cannot abort the process. */
static int enter(lua_State *L) {
    Start *start = (Start *)native_script;
    lua.rawgeti(L, REGISTRY, start->interpreter.start);
    lua.rawgeti(L, REGISTRY, start->interpreter.functions);
    lua.rawgeti(L, -1, start->number);
    lua.insert(L, -2);
    lua.settop(L, -2); /* drop `functions` */
    lua.pushboolean(L, start->is_eval);
    lua.pushnumber(L, (double)start->resp);
    push_strings(L, start->args, 0, start->keys);
    push_strings(L, start->args, start->keys, PyList_GET_SIZE(start->args));
    lua.call(L, 5, ALL_RESULTS);
    start->result = result_of(L);
    return 0;
}

/* Whether the interpreter is accessible, and the arguments fit within its memory limit. */
static bool can_start(PyObject *engine, PyObject *args) {
    PyObject *interpreter = FIELD(engine, engine, _interpreter);
    if (interpreter == NULL || interpreter == Py_None || !IS(FIELD(engine, engine, _host), runner)
        || !PyList_CheckExact(args) || PyList_GET_SIZE(args) > ARGUMENTS_MAX) {
        return false;
    }
    Py_ssize_t size = 0;
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(args); i++) {
        if (!PyBytes_CheckExact(PyList_GET_ITEM(args, i))) {
            return false;
        }
        size += PyBytes_GET_SIZE(PyList_GET_ITEM(args, i));
    }
    Py_ssize_t used = (Py_ssize_t)lua.gc(interpreter_of(engine).state, COUNT_KB, 0) * 1024;
    return used + size <= PyLong_AsSsize_t(FIELD(engine, engine, _memory_max_bytes));
}

static PyObject *start_script(PyObject *engine, PyObject *function, bool is_eval, long resp, Py_ssize_t keys,
                              PyObject *args) {
    Start start = {
        .script = {.runner = FIELD(engine, engine, _host), .outer = native_script},
        .interpreter = interpreter_of(engine),
        .number = (int)PyLong_AsLong(PyTuple_GET_ITEM(function, 1)),
        .is_eval = is_eval,
        .resp = resp,
        .keys = keys,
        .args = args,
    };
    lua_State *L = start.interpreter.state;
    int top = lua.gettop(L);
    native_script = &start.script;
    lua.rawgeti(L, REGISTRY, start.interpreter.enter);
    int failed = lua.pcall(L, 0, 0, 0);
    native_script = start.script.outer;
    Py_CLEAR(start.script.call_result);
    if (failed && !PyErr_Occurred()) {
        PyObject *text = bytes_at(L, -1);
        PyObject *error = text != NULL ? PyBytes_FromFormat("ERR %s", PyBytes_AS_STRING(text)) : NULL;
        Py_XSETREF(start.result, error != NULL ? Py_BuildValue("(OOyi)", error, Py_False, "", 0) : NULL);
        Py_XDECREF(text);
        Py_XDECREF(error);
    }
    lua.settop(L, top);
    return start.result;
}

PyObject *engine_run(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 5 || !can_start(self, args[4])) {
        Script *outer = native_script;
        native_script = NULL;
        PyObject *result = native_fallback_args(ORIGINAL(engine_run), self, args, count);
        native_script = outer;
        return result;
    }
    return start_script(self, args[0], args[1] == Py_True, PyLong_AsLong(args[2]), PyLong_AsSsize_t(args[3]), args[4]);
}

Document *native_begin_document(lua_State *L) {
    static Document document;
    document.size = 0;
    int heap_kb = lua.gc(L, COUNT_KB, 0);
    document.capacity = (size_t)Py_MIN(DOCUMENT_MAX_BYTES, CODEC_WORK_MAX / (heap_kb + 1));
    bool fits = heap_kb <= lua.tonumber(L, UPVALUE(1)) && lua.checkstack(L, 4 * (DOCUMENT_DEPTH_MAX + 2));
    return fits ? &document : NULL;
}

int native_lua_sequence_length(lua_State *L) {
    int count = 0;
    double last = 0;
    for (lua.pushnil(L); lua.next(L, -2); lua.settop(L, -2)) {
        double key = lua.type(L, -2) == TYPE_NUMBER ? lua.tonumber(L, -2) : 0;
        if (key < 1 || floor(key) != key || ++count > DOCUMENT_MAX_BYTES) {
            lua.settop(L, -3);
            return -1;
        }
        last = key > last ? key : last;
    }
    return last == count ? count : -1;
}

/* Called by `stop` in sandbox.lua. */
static int stopped(lua_State *L) {
    if (native_script != NULL) {
        native_script->is_stopped = true;
    }
    return 0;
}

/* Called by sandbox.lua with (start, functions, call, pcall, encode, read, memory_max_kb, bit). Returns the C versions of
   `call`, `pcall` and `encode`, the `stopped` callback, the Interpreter as a string, and the four codecs. Returns nothing
   if Lua has loaded a different copy of this library than Python has. */
__attribute__((visibility("default"))) int pyredis_lua_open(lua_State *L) {
    if (lua.ref == NULL) {
        return 0;
    }
    enum { START = 1, FUNCTIONS, CALL, PCALL, ENCODE, READ, MEMORY_MAX_KB, BIT };
    native_lua_override_bit(L, BIT);
    for (int function = CALL; function <= PCALL; function++) {
        lua.pushvalue(L, function);
        lua.pushvalue(L, READ);
        lua.pushboolean(L, function == PCALL);
        lua.pushvalue(L, MEMORY_MAX_KB);
        lua.pushcclosure(L, native_lua_call, 4);
    }
    lua.pushvalue(L, MEMORY_MAX_KB);
    lua.pushvalue(L, ENCODE);
    lua.pushcclosure(L, native_lua_encode, 2);
    lua.pushcclosure(L, stopped, 0);
    Interpreter interpreter = {.state = L};
    lua.pushvalue(L, START);
    interpreter.start = lua.ref(L, REGISTRY);
    lua.pushvalue(L, FUNCTIONS);
    interpreter.functions = lua.ref(L, REGISTRY);
    lua.pushcclosure(L, enter, 0);
    interpreter.enter = lua.ref(L, REGISTRY);
    lua.pushlstring(L, (const char *)&interpreter, sizeof interpreter);
    const lua_CFunction codecs[] = {native_lua_encode_json, native_lua_decode_json, native_lua_pack, native_lua_unpack};
    for (size_t i = 0; i < Py_ARRAY_LENGTH(codecs); i++) {
        lua.pushnumber(L, fmin(lua.tonumber(L, MEMORY_MAX_KB), CODEC_HEAP_MAX_KB));
        lua.pushcclosure(L, codecs[i], 1);
    }
    return 9;
}

PyMethodDef native_lua_functions[] = {
    {"bind_lua", bind_lua, METH_O},
    {NULL},
};
