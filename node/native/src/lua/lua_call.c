/* redis.call and redis.pcall (node/scripting/lua/sandbox.lua): copy the arguments from the Lua stack, run the command,
   and push its reply. */

#include "lua.h"

enum { CALL = 1, READ, IS_CAUGHT, MEMORY_MAX_KB }; /* upvalues, see `pyredis_lua_open` */

#define ARGUMENTS_MAX 1000

/* Whether the arguments and Lua's heap are small enough to skip the memory check (`check_call` in sandbox.lua). */
static bool is_within_limits(lua_State *L, int count) {
    size_t size = 0, length;
    for (int i = 1; i <= count; i++) {
        if (lua.type(L, i) == TYPE_STRING) {
            lua.tolstring(L, i, &length);
            size += length;
        }
    }
    return size < (size_t)Py_MIN(constants.UNCHECKED_STRING_BYTES, constants.LARGE_BYTES)
        && lua.gc(L, COUNT_KB, 0) <= lua.tonumber(L, UPVALUE(MEMORY_MAX_KB));
}

/* A cache of short arguments by address. Lua interns strings, so command names and loop constants hit it. Addresses can
   be reused, so the contents are compared too. */
#define CACHE_SIZE 256
#define CACHED_MAX_BYTES 40

static PyObject *cached_bytes(const char *text, size_t size) {
    static PyObject *texts[CACHE_SIZE];
    return native_reuse_bytes(&texts[((uintptr_t)text >> 4) % CACHE_SIZE], (Slice){text, (Py_ssize_t)size});
}

/* Return the arguments as a list of bytes, or NULL unless all are strings or numbers. Never raises a Lua error. */
static PyObject *arguments_of(lua_State *L, int count) {
    PyObject *args = PyList_New(count);
    for (int i = 0; args != NULL && i < count; i++) {
        char digits[DOUBLE_MAX_BYTES];
        const char *text = NULL;
        size_t size = 0;
        int type = lua.type(L, i + 1);
        if (type == TYPE_STRING) {
            text = lua.tolstring(L, i + 1, &size);
        } else if (type == TYPE_NUMBER) {
            double number = lua.tonumber(L, i + 1);
            size = (size_t)native_put_double(digits, number == 0 ? 0 : number); /* Redis drops the sign of -0. */
            text = digits;
            if (isnan(number) && signbit(number)) { /* It keeps that of NaN. */
                text = "-nan";
                size = strlen(text);
            }
        }
        PyObject *argument = text == NULL                     ? NULL
            : type == TYPE_STRING && size <= CACHED_MAX_BYTES ? cached_bytes(text, size)
                                                              : PyBytes_FromStringAndSize(text, (Py_ssize_t)size);
        if (argument == NULL) {
            Py_CLEAR(args);
        } else {
            PyList_SET_ITEM(args, i, argument);
        }
    }
    PyErr_Clear();
    return args;
}

/* Push a `CallResult` (engine.py): a value, or a string and its kind. Returns the number of values pushed. */
static int push_call_result(lua_State *L, PyObject *call_result) {
    if (call_result == NULL) {
        PyErr_Clear();
        lua.pushlstring(L, "ERR not enough memory", 21);
        lua.pushnumber(L, (double)constants.FAILED);
        return 2;
    }
    PyObject *value = PyTuple_CheckExact(call_result) ? PyTuple_GET_ITEM(call_result, 0) : call_result;
    if (PyBytes_CheckExact(value)) {
        lua.pushlstring(L, PyBytes_AS_STRING(value), (size_t)PyBytes_GET_SIZE(value));
    } else {
        lua.pushboolean(L, value == Py_True);
    }
    if (value == call_result) {
        return 1;
    }
    lua.pushnumber(L, (double)PyLong_AsLong(PyTuple_GET_ITEM(call_result, 1)));
    return 2;
}

/* Call a method of the runner that returns a `CallResult`, or report the pending exception if `argument` is NULL. */
static PyObject *call_runner(PyObject *runner, PyObject *name, PyObject *argument) {
    PyObject *call_result = argument == NULL ? NULL : native_call(runner, name, argument, NULL);
    if (call_result == NULL) {
        PyObject *error = native_take_error();
        call_result = native_call(runner, name__internal_error, error, NULL);
        Py_DECREF(error);
    }
    return call_result;
}

/* ScriptRunner._run_command. Returns a `CallResult`, or sets `*is_encoded` and returns the RESP reply. */
static PyObject *run_command(PyObject *runner, PyObject *args, bool *is_encoded) {
    PyObject *client = FIELD(runner, runner, _client), *permit = native_find_permit(client, args);
    if (permit == NULL) {
        return call_runner(runner, name__run_command, args);
    }
    PyObject *command = FIELD(permit, permit, command);
    if (FIELD(command, command, is_write) == Py_True) {
        store_ref(&FIELD(runner, runner, _wrote), Py_True);
    }
    long long began_ns = native_now_ns(), now_ns = began_ns;
    PyObject *reply = native_call_command(client, command, args, &now_ns);
    Py_DECREF(permit);
    if (!(*is_encoded = reply != NULL && now_ns - began_ns <= constants.LONG_CALL_NS)) {
        Py_XSETREF(reply, call_runner(runner, name__after_slow_command, reply));
    }
    return reply;
}

int native_lua_call(lua_State *L) {
    Script *script = native_script;
    int count = lua.gettop(L);
    PyObject *args = NULL;
    if (script != NULL && !script->is_stopped && count > 0 && count <= ARGUMENTS_MAX && is_within_limits(L, count)) {
        args = arguments_of(L, count);
    }
    if (args == NULL) {
        return native_lua_fallback(L, CALL);
    }
    lua.settop(L, 0);
    bool is_encoded = false;
    store(&script->call_result, run_command(script->runner, args, &is_encoded));
    Py_DECREF(args);
    if (is_encoded && native_lua_push(L, script->call_result)) {
        Py_CLEAR(script->call_result);
        return 1;
    }
    lua.settop(L, 0);
    if (is_encoded) {
        PyObject *reply = script->call_result;
        script->call_result = call_runner(script->runner, name__decode_reply, reply);
        Py_DECREF(reply);
    }
    int pushed = push_call_result(L, script->call_result);
    Py_CLEAR(script->call_result);
    if (pushed == 2) {
        lua.pushvalue(L, UPVALUE(READ));
        lua.insert(L, 1);
        lua.pushvalue(L, UPVALUE(IS_CAUGHT));
        lua.call(L, 3, 1);
    }
    return 1;
}
