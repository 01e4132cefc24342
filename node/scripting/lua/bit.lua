-- The bit library, as in Redis (LuaBitOp 1.0.2). The arithmetic is in bits.py.

local host, raise = ...
local ipairs, select, tonumber, type, unpack = ipairs, select, tonumber, type, unpack

local library = {}
for _, name in ipairs({"tobit", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "bswap",
                       "tohex"}) do
    local compute = host["bit_" .. name]
    library[name] = function(...)
        local values, count = {...}, select("#", ...)
        for at = 1, count == 0 and 1 or count do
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
