-- The struct library, as in Redis (struct 0.2). This checks arguments and raises errors; packing.py does the work.

local host, raise = ...
local select, type = select, type

local function result(first, ...)
    if first == nil then raise((...)) end
    return first, ...
end

local function check(name, ...)
    for at = 1, select("#", ...) do
        local kind = type((select(at, ...)))
        if kind ~= "string" and kind ~= "number" then
            raise("bad argument #" .. at .. " to '" .. name .. "' (string expected, got " .. kind .. ")")
        end
    end
end

return {
    pack = function(...)
        check("pack", ...)
        return result(host.struct_pack(...))
    end,
    unpack = function(...)
        check("unpack", ...)
        return result(host.struct_unpack(...))
    end,
    size = function(...)
        check("size", ...)
        return result(host.struct_size(...))
    end,
}
