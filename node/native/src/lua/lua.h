/* The bridge between Lua scripts and commands.

   lupa's extension module exports the Lua 5.1 C API, and `bind_lua` looks it up there at run time. Only the functions
   that are used are declared here (Lua 5.1 Reference Manual, chapters 3 and 4).

   A Lua error is a longjmp, so it must not unwind a C frame that owns a Python object, a lock or memory. Anything that
   can raise one runs inside `lua.pcall`. Scripts receive only strings, numbers, booleans and tables. */

#ifndef PYREDIS_LUA_H
#define PYREDIS_LUA_H

#include "../native.h"
#include <stddef.h>

typedef struct lua_State lua_State;
typedef int (*lua_CFunction)(lua_State *);

/* X(result, name, parameters): `lua.gettop(L)` is lua_gettop(L). */
#define EACH_LUA(X) \
    X(void, call, (lua_State *, int arguments, int results)) \
    X(int, checkstack, (lua_State *, int)) \
    X(void, close, (lua_State *)) \
    X(void, createtable, (lua_State *, int items, int fields)) \
    X(int, gc, (lua_State *, int what, int data)) \
    X(void, getfield, (lua_State *, int, const char *)) \
    X(int, getmetatable, (lua_State *, int)) \
    X(int, gettop, (lua_State *)) \
    X(void, insert, (lua_State *, int)) \
    X(int, isnumber, (lua_State *, int)) \
    X(int, next, (lua_State *, int)) \
    X(size_t, objlen, (lua_State *, int)) \
    X(int, pcall, (lua_State *, int arguments, int results, int handler)) \
    X(void, pushboolean, (lua_State *, int)) \
    X(void, pushcclosure, (lua_State *, lua_CFunction, int upvalues)) \
    X(void, pushlstring, (lua_State *, const char *, size_t)) \
    X(void, pushnil, (lua_State *)) \
    X(void, pushnumber, (lua_State *, double)) \
    X(void, pushvalue, (lua_State *, int)) \
    X(int, rawequal, (lua_State *, int, int)) \
    X(void, rawgeti, (lua_State *, int, int)) \
    X(void, rawset, (lua_State *, int)) \
    X(void, rawseti, (lua_State *, int, int)) \
    X(void, setfield, (lua_State *, int, const char *)) \
    X(void, settop, (lua_State *, int)) \
    X(int, toboolean, (lua_State *, int)) \
    X(const char *, tolstring, (lua_State *, int, size_t *)) \
    X(double, tonumber, (lua_State *, int)) \
    X(int, type, (lua_State *, int))

#define DECLARE_LUA(result, name, parameters) result(*name) parameters;
extern struct lua_api {
    EACH_LUA(DECLARE_LUA)
    int (*ref)(lua_State *, int table);
} lua;

enum { TYPE_NIL, TYPE_BOOLEAN, TYPE_LIGHT_USERDATA, TYPE_NUMBER, TYPE_STRING, TYPE_TABLE };
#define REGISTRY (-10000)
#define UPVALUE(n) (-10002 - (n))
#define ALL_RESULTS (-1)
#define COUNT_KB 3 /* for lua.gc */

/* The running script. `native_script` is NULL if there is none, or if it was started through lupa. */
typedef struct Script {
    PyObject *runner;      /* borrowed */
    PyObject *call_result; /* the reply being passed to Lua, held here so that a Lua error does not leak it */
    bool is_stopped;       /* the script is being stopped and may not call commands */
    struct Script *outer;
} Script;
extern Script *native_script;

/* redis.call and redis.pcall. See `pyredis_lua_open`. */
int native_lua_call(lua_State *L);

/* Push a RESP reply as a Lua value. Returns false, leaving garbage on the stack, if replies.lua must decode it. */
bool native_lua_push(lua_State *L, PyObject *reply);

/* The fast path of replies.encode. */
int native_lua_encode(lua_State *L);

/* Put fast paths in front of the functions of the `bit` table at a stack index. */
void native_lua_override_bit(lua_State *L, int library);

/* -- The fast paths of replies, cjson and cmsgpack. Hooks do not run inside them, so their input is bounded. */

#define DOCUMENT_MAX_BYTES (512 * 1024) /* what this decodes to fits into RESERVE_BYTES */
#define DOCUMENT_DEPTH_MAX 16 /* at most CYCLE_DEPTH in msgpack.lua, because C detects no cycles */

typedef struct {
    size_t size, capacity;
    char text[DOCUMENT_MAX_BYTES];
} Document;

/* Return an empty, shared buffer, or NULL if Lua's heap exceeds the kilobytes in the first upvalue. A larger heap
   gives a lower capacity. */
Document *native_begin_document(lua_State *L);

static inline bool native_put_text(Document *to, const char *text, size_t size) {
    if (size > to->capacity - to->size) {
        return false;
    }
    memcpy(to->text + to->size, text, size);
    to->size += size;
    return true;
}

/* Return n if the keys of the table on top of the stack are 1 to n and n is at most DOCUMENT_MAX_BYTES, or else -1. */
int native_lua_sequence_length(lua_State *L);

int native_lua_encode_json(lua_State *L);
int native_lua_decode_json(lua_State *L);
int native_lua_pack(lua_State *L);
int native_lua_unpack(lua_State *L);

/* Call the Lua implementation in an upvalue with the current arguments. */
static inline int native_lua_fallback(lua_State *L, int upvalue) {
    lua.pushvalue(L, UPVALUE(upvalue));
    lua.insert(L, 1);
    lua.call(L, lua.gettop(L) - 1, ALL_RESULTS);
    return lua.gettop(L);
}

/* Convert a Lua number as a C cast does on x86: values out of range become LLONG_MIN. */
static inline long long native_lua_integer(double number) {
    return number >= -0x1p63 && number < 0x1p63 ? (long long)number : (-0x7fffffffffffffffLL - 1);
}

#endif
