/* What the C files that stand between Lua and the commands share.

   Lua is lupa's: its extension module exports the C API of Lua 5.1, which `native_lua_bind` looks up there at run time.
   Declared here is the part of it that is needed (Lua 5.1 Reference Manual, chapters 3 and 4).

   Law: an error of Lua's is a longjmp. It may pass nothing but C frames that own no Python object, no lock and no
   memory. Whatever may raise one is called below `lua.pcall`. What a script gets is text, numbers, booleans and tables. */

#ifndef PYREDIS_LUA_H
#define PYREDIS_LUA_H

#include "native.h"
#include <stddef.h>

typedef struct lua_State lua_State;
typedef int (*lua_CFunction)(lua_State *);

/* X(result, name, parameters): `lua.gettop(L)` is lua_gettop(L). */
#define EACH_LUA(X) \
    X(void, call, (lua_State *, int arguments, int results)) \
    X(void, close, (lua_State *)) \
    X(void, createtable, (lua_State *, int items, int fields)) \
    X(int, gc, (lua_State *, int what, int data)) \
    X(int, gettop, (lua_State *)) \
    X(void, insert, (lua_State *, int)) \
    X(int, next, (lua_State *, int)) \
    X(size_t, objlen, (lua_State *, int)) \
    X(int, pcall, (lua_State *, int arguments, int results, int handler)) \
    X(void, pushboolean, (lua_State *, int)) \
    X(void, pushcclosure, (lua_State *, lua_CFunction, int upvalues)) \
    X(void, pushlstring, (lua_State *, const char *, size_t)) \
    X(void, pushnil, (lua_State *)) \
    X(void, pushnumber, (lua_State *, double)) \
    X(void, pushvalue, (lua_State *, int)) \
    X(void, rawgeti, (lua_State *, int, int)) \
    X(void, rawset, (lua_State *, int)) \
    X(void, rawseti, (lua_State *, int, int)) \
    X(void, settop, (lua_State *, int)) \
    X(int, toboolean, (lua_State *, int)) \
    X(const char *, tolstring, (lua_State *, int, size_t *)) \
    X(double, tonumber, (lua_State *, int)) \
    X(int, type, (lua_State *, int))

#define DECLARE_LUA(result, name, parameters) result(*name) parameters;
extern struct lua_api { EACH_LUA(DECLARE_LUA) int (*ref)(lua_State *, int table); } lua;

enum { TYPE_NIL, TYPE_BOOLEAN, TYPE_LIGHT_USERDATA, TYPE_NUMBER, TYPE_STRING, TYPE_TABLE };
#define REGISTRY (-10000)
#define UPVALUE(n) (-10002 - (n))
#define ALL_RESULTS (-1)
#define COUNT_KB 3 /* for lua.gc */

/* The script that runs; NULL: none does that was started here. */
typedef struct Script {
    PyObject *runner; /* borrowed */
    PyObject *answer; /* what Lua gets next: it stays here, so that an error of Lua's loses nothing */
    bool is_stopped;  /* it ends, and may call nothing */
    struct Script *outer;
} Script;
extern Script *native_script;

/* redis.call, and redis.pcall, see `open` in lua.c. */
int native_lua_call(lua_State *L);

/* Push the value that an encoded reply stands for; false, with anything on the stack, where replies.lua has to decode it. */
bool native_lua_push(lua_State *L, PyObject *reply);

/* replies.encode, which does in Lua what isn't plain. */
int native_lua_encode(lua_State *L);

/* Call the Lua function in this upvalue, which does all cases, with the same arguments. */
static inline int native_lua_plainly(lua_State *L, int upvalue) {
    lua.pushvalue(L, UPVALUE(upvalue));
    lua.insert(L, 1);
    lua.call(L, lua.gettop(L) - 1, ALL_RESULTS);
    return lua.gettop(L);
}

/* A number of Lua's as C makes an integer of it on x86: whatever doesn't fit is the least one. */
static inline long long native_lua_integer(double number) {
    return number >= -0x1p63 && number < 0x1p63 ? (long long)number : (-0x7fffffffffffffffLL - 1);
}

#endif
