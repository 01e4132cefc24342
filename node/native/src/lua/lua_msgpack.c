/* cmsgpack.pack and cmsgpack.unpack for one value of bounded size.

   These functions return nothing for any other input, including invalid input. node/scripting/lua/msgpack.lua then
   produces the result or the error. */

#include "lua.h"
#include <float.h>
#include <math.h>

/* -- Packing */

/* Append a type byte and the low `size` bytes of `bits`. */
static bool put_typed(Document *to, unsigned type, uint64_t bits, int size) {
    char bytes[9] = {(char)type};
    for (int i = 1; i <= size; i++) {
        bytes[i] = (char)(bits >> 8 * (size - i));
    }
    return native_put_text(to, bytes, (size_t)size + 1);
}

static bool put_number(Document *to, double number) {
    if (floor(number) == number && number >= -0x1p63 && number < 0x1p63) {
        int64_t value = (int64_t)number;
        if (value >= -32 && value <= 127) {
            return put_typed(to, (unsigned)value, 0, 0);
        }
        int width = value >= 0 ? (value > UINT8_MAX) + (value > UINT16_MAX) + (value > UINT32_MAX)
                               : (value < INT8_MIN) + (value < INT16_MIN) + (value < INT32_MIN);
        return put_typed(to, (value >= 0 ? 0xCCu : 0xD0u) + (unsigned)width, (uint64_t)value, 1 << width);
    }
    if (!(fabs(number) <= FLT_MAX)) {
        return false;
    }
    float single = (float)number;
    uint32_t single_bits;
    uint64_t bits;
    memcpy(&single_bits, &single, sizeof single);
    memcpy(&bits, &number, sizeof number);
    return single == number ? put_typed(to, 0xCA, single_bits, 4) : put_typed(to, 0xCB, bits, 8);
}

/* Append a 16-bit length after `type`, or a 32-bit one after the next type. */
static bool put_length(Document *to, unsigned type, uint64_t length) {
    return length <= UINT16_MAX ? put_typed(to, type, length, 2) : put_typed(to, type + 1, length, 4);
}

static bool put_string(lua_State *L, Document *to) {
    size_t size;
    const char *text = lua.tolstring(L, -1, &size);
    bool ok = size <= 31    ? put_typed(to, 0xA0 | (unsigned)size, 0, 0)
        : size <= UINT8_MAX ? put_typed(to, 0xD9, size, 1)
                            : put_length(to, 0xDA, size);
    return ok && native_put_text(to, text, size);
}

static bool put_count(Document *to, int count, unsigned small, unsigned large) {
    return count <= 15 ? put_typed(to, small | (unsigned)count, 0, 0) : put_length(to, large, (uint64_t)count);
}

static bool put_value(lua_State *L, Document *to, int depth);

static bool put_table(lua_State *L, Document *to, int depth) {
    int length = native_lua_sequence_length(L), count = 0;
    if (length >= 0) {
        bool ok = put_count(to, length, 0x90, 0xDC);
        for (int at = 1; ok && at <= length; at++) {
            lua.rawgeti(L, -1, at);
            ok = put_value(L, to, depth + 1);
        }
        return ok;
    }
    for (lua.pushnil(L); lua.next(L, -2); lua.settop(L, -2)) {
        if (++count > DOCUMENT_MAX_BYTES) {
            return false;
        }
    }
    bool ok = put_count(to, count, 0x80, 0xDE);
    for (lua.pushnil(L); ok && lua.next(L, -2);) {
        lua.pushvalue(L, -2);
        ok = put_value(L, to, depth + 1) && put_value(L, to, depth + 1);
    }
    return ok;
}

/* Encode and pop the value on top of the stack. */
static bool put_value(lua_State *L, Document *to, int depth) {
    bool ok;
    switch (lua.type(L, -1)) {
    case TYPE_STRING: ok = put_string(L, to); break;
    case TYPE_NUMBER: ok = put_number(to, lua.tonumber(L, -1)); break;
    case TYPE_BOOLEAN: ok = put_typed(to, lua.toboolean(L, -1) ? 0xC3 : 0xC2, 0, 0); break;
    case TYPE_TABLE: ok = depth < DOCUMENT_DEPTH_MAX && put_table(L, to, depth); break;
    default: ok = false;
    }
    lua.settop(L, -2);
    return ok;
}

int native_lua_pack(lua_State *L) {
    Document *document = native_begin_document(L);
    lua.pushvalue(L, 1);
    if (document == NULL || !put_value(L, document, 0)) {
        return 0;
    }
    lua.pushlstring(L, document->text, document->size);
    return 1;
}

/* -- Unpacking */

typedef struct {
    const unsigned char *at, *end;
} Reader;

static bool take(Reader *from, int size, uint64_t *bits) {
    if (from->end - from->at < size) {
        return false;
    }
    for (*bits = 0; size > 0; size--) {
        *bits = *bits << 8 | *from->at++;
    }
    return true;
}

static bool push_number(lua_State *L, double number) {
    lua.pushnumber(L, number);
    return !isnan(number); /* It could not be the key of a table. */
}

static bool push_string(lua_State *L, Reader *from, uint64_t size) {
    if (size > (uint64_t)(from->end - from->at)) {
        return false;
    }
    lua.pushlstring(L, (const char *)from->at, size);
    from->at += size;
    return true;
}

static bool push_value(lua_State *L, Reader *from, int depth);

static bool push_table(lua_State *L, Reader *from, uint64_t count, bool is_map, int depth) {
    lua.createtable(L, 0, 0); /* Growing it as msgpack.lua does gives the same order of iteration. */
    for (uint64_t at = 1; at <= count; at++) {
        bool has_key =
            depth < DOCUMENT_DEPTH_MAX && (is_map ? push_value(L, from, depth + 1) : push_number(L, (double)at));
        if (!has_key || lua.type(L, -1) == TYPE_NIL || !push_value(L, from, depth + 1)) {
            return false;
        }
        lua.rawset(L, -3);
    }
    return true;
}

static bool push_float(lua_State *L, Reader *from, bool is_single) {
    uint64_t bits;
    if (!take(from, is_single ? 4 : 8, &bits)) {
        return false;
    }
    uint32_t single_bits = (uint32_t)bits;
    float single;
    double number;
    memcpy(&single, &single_bits, sizeof single);
    memcpy(&number, &bits, sizeof number);
    return push_number(L, is_single ? single : number);
}

static bool push_value(lua_State *L, Reader *from, int depth) {
    uint64_t type, bits;
    if (!take(from, 1, &type)) {
        return false;
    }
    if (type < 0x80 || type >= 0xE0) {
        return push_number(L, (int8_t)type);
    }
    if (type < 0xC0) {
        return type < 0xA0 ? push_table(L, from, type & 15, type < 0x90, depth) : push_string(L, from, type & 31);
    }
    if (type >= 0xCC && type <= 0xD3) { /* Redis always reads 64 bits as signed. */
        int size = 1 << (type & 3), unused = type >= 0xD0 ? 64 - 8 * size : 0;
        return take(from, size, &bits) && push_number(L, (double)((int64_t)(bits << unused) >> unused));
    }
    switch (type) {
    case 0xC0: lua.pushnil(L); return true;
    case 0xC2:
    case 0xC3: lua.pushboolean(L, type == 0xC3); return true;
    case 0xCA:
    case 0xCB: return push_float(L, from, type == 0xCA);
    case 0xD9:
    case 0xDA: return take(from, type == 0xD9 ? 1 : 2, &bits) && push_string(L, from, bits);
    case 0xDC:
    case 0xDE: return take(from, 2, &bits) && push_table(L, from, bits, type == 0xDE, depth);
    default: return false;
    }
}

int native_lua_unpack(lua_State *L) {
    size_t size;
    const unsigned char *data = (const unsigned char *)lua.tolstring(L, 1, &size);
    Reader from = {data, data + size};
    Document *document = native_begin_document(L);
    return document != NULL && size <= document->capacity && push_value(L, &from, 0) && from.at == from.end;
}
