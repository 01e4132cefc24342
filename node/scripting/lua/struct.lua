-- The struct library, as in Redis (struct 0.2). This checks arguments and raises errors; packing.py does the work.

local host, raise = ...
local min, select, type, unpack, sub = math.min, select, type, unpack, string.sub

local LONG_BYTES, WINDOW_BYTES = 4096, 128
local ALIGNMENT_MAX = 32

local function result(first, ...)
    if first == nil then raise((...)) end
    return first, ...
end

local function check(name, ...)
    local values = {...}
    for at = 1, select("#", ...) do
        local kind = type(values[at])
        if kind ~= "string" and kind ~= "number" then
            raise("bad argument #" .. at .. " to '" .. name .. "' (string expected, got " .. kind .. ")")
        end
    end
end

-- The host copies its arguments, so a loop over a long string passes only the part that each call needs.
local function unpack_long(format, data, start)
    local skipped, size = start - 1 - (start - 1) % ALIGNMENT_MAX, WINDOW_BYTES
    while true do
        local values = {host.struct_unpack(format, sub(data, skipped + 1, skipped + size), start - skipped)}
        if values[1] ~= nil then
            values[#values] = values[#values] + skipped
            return unpack(values)
        end
        if skipped + size >= #data then return nil, values[2] end
        size = size * 8
    end
end

return {
    pack = function(...)
        check("pack", ...)
        return result(host.struct_pack(...))
    end,
    unpack = function(...)
        check("unpack", ...)
        local format, data, start = ...
        local is_long = type(data) == "string" and #data > LONG_BYTES
        if is_long and type(start) == "number" and start >= 1 and start <= #data then
            return result(unpack_long(format, data, start))
        end
        return result(host.struct_unpack(unpack({...}, 1, min(select("#", ...), 3))))
    end,
    size = function(...)
        check("size", ...)
        return result(host.struct_size(...))
    end,
}
