/* The fast paths of the `bit` library (node/scripting/bits.py). bit.lua reports invalid arguments. */

#include "lua.h"

#define NUMERAL_MAX_BYTES 32 /* hooks do not run here, so Lua converts longer strings */
#define HEX_DIGITS 8

static bool read_bits(lua_State *L, int index, uint32_t *bits) {
    int type = lua.type(L, index);
    if (type != TYPE_NUMBER
        && (type != TYPE_STRING || lua.objlen(L, index) > NUMERAL_MAX_BYTES || !lua.isnumber(L, index))) {
        return false;
    }
    double biased = lua.tonumber(L, index) + 0x1.8p52; /* ROUNDING_BIAS */
    memcpy(bits, &biased, sizeof *bits);
    return true;
}

/* Define a function that combines its first argument, `x`, with each `y` among the arguments up to index `last`. */
#define OPERATION(name, last, combination, result) \
    static int name(lua_State *L) { \
        uint32_t x = 0, y = 0; \
        bool is_valid = read_bits(L, 1, &x); \
        for (int index = last; is_valid && index > 1; index--) { \
            is_valid = read_bits(L, index, &y); \
            x = combination; \
        } \
        if (!is_valid) { \
            return native_lua_fallback(L, 1); \
        } \
        lua.pushnumber(L, (int32_t)(result)); \
        return 1; \
    }

OPERATION(tobit, 1, y, x)
OPERATION(bnot, 1, y, ~x)
OPERATION(bswap, 1, y, __builtin_bswap32(x))
OPERATION(band, lua.gettop(L), (x & y), x)
OPERATION(bor, lua.gettop(L), x | y, x)
OPERATION(bxor, lua.gettop(L), x ^ y, x)
OPERATION(lshift, 2, x << y % 32, x)
OPERATION(rshift, 2, x >> y % 32, x)
OPERATION(arshift, 2, (uint32_t)((int32_t)x >> y % 32), x)
OPERATION(rol, 2, x << y % 32 | x >> -y % 32, x)
OPERATION(ror, 2, x >> y % 32 | x << -y % 32, x)

static int tohex(lua_State *L) {
    uint32_t value, count = HEX_DIGITS;
    if (!read_bits(L, 1, &value) || (lua.gettop(L) > 1 && !read_bits(L, 2, &count))) {
        return native_lua_fallback(L, 1);
    }
    bool is_upper = (int32_t)count < 0;
    char digits[HEX_DIGITS + 1];
    snprintf(digits, sizeof digits, is_upper ? "%08X" : "%08x", value);
    count = Py_MIN(is_upper ? -count : count, HEX_DIGITS);
    lua.pushlstring(L, digits + HEX_DIGITS - count, count);
    return 1;
}

void native_lua_override_bit(lua_State *L, int library) {
    static const struct {
        const char *name;
        lua_CFunction function;
    } overrides[] = {{"tobit", tobit},     {"bnot", bnot}, {"bswap", bswap},   {"band", band},
                     {"bor", bor},         {"bxor", bxor}, {"lshift", lshift}, {"rshift", rshift},
                     {"arshift", arshift}, {"rol", rol},   {"ror", ror},       {"tohex", tohex}};
    for (size_t i = 0; i < Py_ARRAY_LENGTH(overrides); i++) {
        lua.getfield(L, library, overrides[i].name);
        lua.pushcclosure(L, overrides[i].function, 1);
        lua.setfield(L, library, overrides[i].name);
    }
}
