-- The bit library, as in Redis (LuaBitOp 1.0.2). The arithmetic is in bits.py, and lua_bit.c has fast paths.

local host, raise = ...
local max, min, pairs, select, tonumber, type, unpack = math.max, math.min, pairs, select, tonumber, type, unpack

-- The least and the most arguments that each function reads. It ignores any others.
local ONE, TWO, ALL = {1, 1}, {2, 2}, {1, math.huge}
local ARITIES = {tobit = ONE, bnot = ONE, bswap = ONE, band = ALL, bor = ALL, bxor = ALL, lshift = TWO, rshift = TWO,
                 arshift = TWO, rol = TWO, ror = TWO, tohex = {1, 2}}

local library = {}
for name, arity in pairs(ARITIES) do
    local compute = host["bit_" .. name]
    library[name] = function(...)
        local values, count = {...}, min(select("#", ...), arity[2])
        for step = 1, max(count, arity[1]) do
            -- Redis reads the first of a list, and then the others backwards. Its error names the first bad one.
            local at = arity == ALL and step > 1 and count + 2 - step or step
            local number = tonumber(values[at])
            if not number then
                local kind = at > count and "no value" or type(values[at])
                raise("bad argument #" .. at .. " to '" .. name .. "' (number expected, got " .. kind .. ")")
            end
            values[at] = number
        end
        return compute(unpack(values, 1, count))
    end
end
return library
