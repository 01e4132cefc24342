/* cjson.encode and cjson.decode for documents of bounded size and default settings.

   These functions return nothing for any other input, including invalid input. node/scripting/lua/json.lua then
   produces the result or the error. */

#include "lua.h"
#include <math.h>
#include <stdlib.h>

#define EXACT_DIGITS_MAX 15

/* The characters that have a two-character escape, and the second character of each. */
static const char ESCAPED[] = "\"\\/\b\f\n\r\t", ESCAPES[] = "\"\\/bfnrt";

/* -- Encoding. The second argument is cjson.null. */

static bool put_string(lua_State *L, Document *to, int index) {
    size_t size, copied = 0;
    const char *text = lua.tolstring(L, index, &size);
    bool ok = size < DOCUMENT_MAX_BYTES && native_put_text(to, "\"", 1);
    for (size_t at = 0; ok && at < size; at++) {
        unsigned char byte = (unsigned char)text[at];
        if (byte >= ' ' && byte != '"' && byte != '\\' && byte != '/' && byte != 127) {
            continue;
        }
        char escape[8];
        const char *known = memchr(ESCAPED, byte, sizeof ESCAPED - 1);
        int length = known ? sprintf(escape, "\\%c", ESCAPES[known - ESCAPED]) : sprintf(escape, "\\u%04x", byte);
        ok = native_put_text(to, text + copied, at - copied) && native_put_text(to, escape, (size_t)length);
        copied = at + 1;
    }
    return ok && native_put_text(to, text + copied, size - copied) && native_put_text(to, "\"", 1);
}

static bool put_number(Document *to, double number) {
    char digits[DOUBLE_MAX_BYTES];
    Py_ssize_t size = native_put_double(digits, number); /* Much faster, and the same for short numbers. */
    if (size > 14 || (number != 0 && fabs(number) < 1e-4) || memchr(digits, 'e', (size_t)size) != NULL) {
        size = sprintf(digits, "%.14g", number);
    }
    return isfinite(number) && native_put_text(to, digits, (size_t)size);
}

static bool put_value(lua_State *L, Document *to, int depth);

static bool put_table(lua_State *L, Document *to, int depth) {
    if (lua.getmetatable(L, -1)) { /* It may mark the table as an array. */
        return false;
    }
    int length = native_lua_sequence_length(L);
    if (depth == DOCUMENT_DEPTH_MAX || !native_put_text(to, length > 0 ? "[" : "{", 1)) {
        return false;
    }
    for (int at = 1; at <= length; at++) {
        lua.rawgeti(L, -1, at);
        if (!put_value(L, to, depth + 1) || !native_put_text(to, at < length ? "," : "]", 1)) {
            return false;
        }
    }
    if (length > 0) {
        return true;
    }
    lua.pushnil(L);
    for (size_t comma = 0; lua.next(L, -2); comma = 1) {
        if (lua.type(L, -2) != TYPE_STRING || !native_put_text(to, ",", comma) || !put_string(L, to, -2)
            || !native_put_text(to, ":", 1) || !put_value(L, to, depth + 1)) {
            return false;
        }
    }
    return native_put_text(to, "}", 1);
}

/* Encode and pop the value on top of the stack. */
static bool put_value(lua_State *L, Document *to, int depth) {
    bool ok;
    switch (lua.type(L, -1)) {
    case TYPE_STRING: ok = put_string(L, to, -1); break;
    case TYPE_NUMBER: ok = put_number(to, lua.tonumber(L, -1)); break;
    case TYPE_BOOLEAN:
        ok = lua.toboolean(L, -1) ? native_put_text(to, "true", 4) : native_put_text(to, "false", 5);
        break;
    case TYPE_TABLE: ok = put_table(L, to, depth); break;
    default: ok = lua.rawequal(L, -1, 2) && native_put_text(to, "null", 4);
    }
    lua.settop(L, -2);
    return ok;
}

int native_lua_encode_json(lua_State *L) {
    Document *document = native_begin_document(L);
    lua.pushvalue(L, 1);
    if (document == NULL || !put_value(L, document, 0)) {
        return 0;
    }
    lua.pushlstring(L, document->text, document->size);
    return 1;
}

/* -- Decoding. Each function pushes a value and returns the position after it, or returns NULL. The input ends with a
   NUL, which no rule accepts. */

static const char *skip_space(const char *at) {
    while (*at == ' ' || *at == '\t' || *at == '\r' || *at == '\n') {
        at++;
    }
    return at;
}

/* Append the UTF-8 form of the four hexadecimal digits at `at`, unless they are half of a surrogate pair. */
static bool put_code_point(Document *to, const char *at) {
    unsigned code = 0;
    for (int i = 0; i < 4; i++) {
        if (!Py_ISXDIGIT(at[i])) {
            return false;
        }
        code = code << 4 | (unsigned)(Py_ISDIGIT(at[i]) ? at[i] - '0' : Py_TOLOWER(at[i]) - 'a' + 10);
    }
    size_t size = code < 0x80 ? 1 : code < 0x800 ? 2 : 3;
    char bytes[] = {(char)(0xE0 | code >> 12), (char)((size == 2 ? 0xC0 : 0x80) | (code >> 6 & 0x3F)),
                    (char)(size == 1 ? code : 0x80 | (code & 0x3F))};
    return (code < 0xD800 || code > 0xDFFF) && native_put_text(to, bytes + 3 - size, size);
}

static const char *push_string(lua_State *L, Document *scratch, const char *at) {
    if (*at++ != '"') {
        return NULL;
    }
    for (scratch->size = 0;; at += at[1] == 'u' ? 6 : 2) {
        size_t plain = strcspn(at, "\"\\");
        native_put_text(scratch, at, plain); /* It fits, because no string is longer than the input. */
        at += plain;
        if (*at != '\\') {
            lua.pushlstring(L, scratch->text, scratch->size);
            return *at == '"' ? at + 1 : NULL;
        }
        const char *known = memchr(ESCAPES, at[1], sizeof ESCAPES - 1);
        if (known ? !native_put_text(scratch, &ESCAPED[known - ESCAPES], 1)
                  : at[1] != 'u' || !put_code_point(scratch, at + 2)) {
            return NULL;
        }
    }
}

/* Return the position after one or more digits, or NULL. */
static const char *skip_digits(const char *at) {
    const char *start = at;
    while (Py_ISDIGIT(*at)) {
        at++;
    }
    return at == start ? NULL : at;
}

static const char *push_number(lua_State *L, const char *start) {
    const char *digits = start + (*start == '-'), *at = *digits == '0' ? digits + 1 : skip_digits(digits);
    if (at != NULL && at - digits <= EXACT_DIGITS_MAX && *at != '.' && Py_TOLOWER(*at) != 'e') {
        double number = 0;
        while (digits < at) {
            number = number * 10 + (*digits++ - '0');
        }
        lua.pushnumber(L, *start == '-' ? -number : number);
        return at;
    }
    if (at != NULL && *at == '.') {
        at = skip_digits(at + 1);
    }
    if (at != NULL && Py_TOLOWER(*at) == 'e') {
        at = skip_digits(at + 1 + (at[1] == '+' || at[1] == '-'));
    }
    lua.pushnumber(L, strtod(start, NULL));
    return at;
}

static const char *push_value(lua_State *L, Document *scratch, const char *at, int depth);

/* Push the array or object whose contents start at `at` and are followed by `closer`. */
static const char *push_table(lua_State *L, Document *scratch, const char *at, char closer, int depth) {
    lua.createtable(L, 0, 0); /* Growing it as json.lua does gives the same order of iteration. */
    at = skip_space(at);
    for (int count = 1; *at != closer; count++) {
        if (depth == DOCUMENT_DEPTH_MAX || (count > 1 && *at++ != ',')) {
            return NULL;
        }
        if (closer == '}') {
            if ((at = push_string(L, scratch, skip_space(at))) == NULL || *(at = skip_space(at)) != ':') {
                return NULL;
            }
            at++;
        } else {
            lua.pushnumber(L, count);
        }
        if ((at = push_value(L, scratch, at, depth + 1)) == NULL) {
            return NULL;
        }
        lua.rawset(L, -3);
        at = skip_space(at);
    }
    return at + 1;
}

static const char *skip_word(const char *at, const char *word) {
    return strncmp(at, word, strlen(word)) == 0 ? at + strlen(word) : NULL;
}

static const char *push_value(lua_State *L, Document *scratch, const char *at, int depth) {
    switch (*(at = skip_space(at))) {
    case '"': return push_string(L, scratch, at);
    case '{': return push_table(L, scratch, at + 1, '}', depth);
    case '[': return push_table(L, scratch, at + 1, ']', depth);
    case 't': lua.pushboolean(L, true); return skip_word(at, "true");
    case 'f': lua.pushboolean(L, false); return skip_word(at, "false");
    case 'n': lua.pushvalue(L, 2); return skip_word(at, "null");
    default: return push_number(L, at);
    }
}

int native_lua_decode_json(lua_State *L) {
    size_t size;
    const char *text = lua.tolstring(L, 1, &size);
    Document *scratch = native_begin_document(L);
    const char *end = scratch != NULL && size <= scratch->capacity ? push_value(L, scratch, text, 0) : NULL;
    return end != NULL && skip_space(end) == text + size;
}
