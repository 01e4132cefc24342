/* Conversion between RESP and Lua values for strings, integers, statuses and arrays of them.
   node/scripting/lua/replies.lua handles everything else. */

#include "lua.h"

/* Lua guarantees a C function 20 stack slots, and each level of nesting uses two. */
#define DEPTH_MAX 6

#define NULL_BYTES 4
#define INTEGER_DIGITS_MAX 18

/* -- RESP to Lua */

static bool push_value(lua_State *L, const char **at, const char *end, int depth);

static bool push_array(lua_State *L, const char **at, const char *end, int depth) {
    Py_ssize_t count = native_parse_length(at, end, COUNT_DIGITS_MAX);
    if (count < 0 || count > end - *at || depth == DEPTH_MAX) {
        return false;
    }
    lua.createtable(L, (int)count, 0);
    for (Py_ssize_t i = 1; i <= count; i++) {
        if (!push_value(L, at, end, depth + 1)) {
            return false;
        }
        lua.rawseti(L, -2, (int)i);
    }
    return true;
}

static bool push_string(lua_State *L, const char **at, const char *end) {
    if (end - *at >= NULL_BYTES && memcmp(*at, "-1\r\n", NULL_BYTES) == 0) {
        *at += NULL_BYTES;
        lua.pushboolean(L, false);
        return true;
    }
    Py_ssize_t size = native_parse_length(at, end, LENGTH_DIGITS_MAX);
    if (size < 0 || end - *at < size + CRLF_BYTES) {
        return false;
    }
    lua.pushlstring(L, *at, (size_t)size);
    *at += size + CRLF_BYTES;
    return true;
}

static bool push_status(lua_State *L, const char **at, const char *end) {
    const char *stop = memchr(*at, '\r', (size_t)(end - *at));
    if (stop == NULL || end - stop < CRLF_BYTES || stop[1] != '\n') {
        return false;
    }
    lua.createtable(L, 0, 1);
    lua.pushlstring(L, "ok", 2);
    lua.pushlstring(L, *at, (size_t)(stop - *at));
    lua.rawset(L, -3);
    *at = stop + CRLF_BYTES;
    return true;
}

static bool push_integer(lua_State *L, const char **at, const char *end) {
    const char *digits = *at + (**at == '-');
    Py_ssize_t number = native_parse_length(&digits, end, INTEGER_DIGITS_MAX);
    if (number < 0) {
        return false;
    }
    lua.pushnumber(L, (double)(**at == '-' ? -number : number));
    *at = digits;
    return true;
}

static bool push_value(lua_State *L, const char **at, const char *end, int depth) {
    if (*at == end) {
        return false;
    }
    switch (*(*at)++) {
    case '$': return push_string(L, at, end);
    case ':': return push_integer(L, at, end);
    case '*': return push_array(L, at, end, depth);
    case '+': return push_status(L, at, end);
    default: return false;
    }
}

bool native_lua_push(lua_State *L, PyObject *reply) {
    Py_ssize_t size = PyBytes_CheckExact(reply) ? PyBytes_GET_SIZE(reply) : 0;
    const char *at = size > 0 ? PyBytes_AS_STRING(reply) : "";
    return size <= constants.UNCHECKED_STRING_BYTES && push_value(L, &at, at + size, 0);
}

/* -- Lua to RESP */

static bool put_number(Document *to, char mark, long long number) {
    char line[NUMBER_MAX_BYTES];
    return native_put_text(to, line, (size_t)native_put_number(line, mark, number));
}

static bool put_string(Document *to, const char *text, size_t size) {
    return put_number(to, '$', (long long)size) && native_put_text(to, text, size)
        && native_put_text(to, "\r\n", CRLF_BYTES);
}

static bool put_value(lua_State *L, Document *to, int depth);

/* Encode the table on top of the stack, if iterating over it yields the keys 1, 2, 3 and so on in order. */
static bool put_array(lua_State *L, Document *to, int depth) {
    size_t size = lua.objlen(L, -1), at = 0;
    if (depth == DEPTH_MAX || !put_number(to, '*', (long long)size)) {
        return false;
    }
    lua.pushnil(L);
    while (lua.next(L, -2)) {
        if (lua.type(L, -2) != TYPE_NUMBER || lua.tonumber(L, -2) != (double)++at || !put_value(L, to, depth + 1)) {
            return false;
        }
        lua.settop(L, -2);
    }
    return at == size;
}

/* Encode the value on top of the stack. Never raises a Lua error. */
static bool put_value(lua_State *L, Document *to, int depth) {
    size_t size;
    const char *text;
    switch (lua.type(L, -1)) {
    case TYPE_STRING: text = lua.tolstring(L, -1, &size); return put_string(to, text, size);
    case TYPE_NUMBER: return put_number(to, ':', native_lua_integer(lua.tonumber(L, -1)));
    case TYPE_TABLE: return put_array(L, to, depth);
    default: return false;
    }
}

int native_lua_encode(lua_State *L) {
    Document *reply = native_begin_document(L);
    int count = lua.gettop(L);
    lua.pushvalue(L, 1);
    if (reply != NULL && put_value(L, reply, 0)) {
        lua.pushlstring(L, reply->text, reply->size);
        return 1;
    }
    lua.settop(L, count);
    return native_lua_fallback(L, 2);
}
