-- The cmsgpack library, with the same results and errors as in Redis (lua-cmsgpack 0.4.0), except that it packs deep tables.
-- https://github.com/msgpack/msgpack/blob/master/spec.md

local string, host, raise, codecs = ...
local byte, char, format, sub = string.byte, string.char, string.format, string.sub
local concat, floor, next, rawget, select, tonumber, tostring, type, unpack =
    table.concat, math.floor, next, rawget, select, tonumber, tostring, type, unpack

local NESTING_MAX = 1000 -- as in cjson
local CYCLE_DEPTH = 16 -- as in Redis, a table that contains itself is unrolled to this depth, and is nil from there
local CYCLE_PARTS = 2 ^ 18 -- a cycle with many branches is cut earlier
local COPIED_PARTS_MIN = 64
local INT64_LIMIT = 2 ^ 63

-- Encode the low `size` bytes of an integer.
local function big_endian(value, size)
    if size == 1 then return char(value % 256) end
    if size == 2 then return char(floor(value / 256) % 256, value % 256) end
    if size == 4 then
        return char(floor(value / 16777216) % 256, floor(value / 65536) % 256, floor(value / 256) % 256, value % 256)
    end
    return host.pack_int64(value)
end

local function pack_integer(value)
    if value >= 0 then
        if value <= 127 then return char(value) end
        if value <= 255 then return "\204" .. char(value) end
        if value <= 65535 then return "\205" .. big_endian(value, 2) end
        if value <= 4294967295 then return "\206" .. big_endian(value, 4) end
        return "\207" .. big_endian(value, 8)
    end
    if value >= -32 then return char(value + 256) end
    if value >= -128 then return "\208" .. char(value + 256) end
    if value >= -32768 then return "\209" .. big_endian(value, 2) end
    if value >= -2147483648 then return "\210" .. big_endian(value, 4) end
    return "\211" .. big_endian(value, 8)
end

-- Encode a length header. `short` is the type byte of the form that embeds the length.
local function pack_head(length, short, short_max, byte_8, byte_16, byte_32)
    if length <= short_max then return char(short + length) end
    if byte_8 and length <= 255 then return char(byte_8, length) end
    if length <= 65535 then return char(byte_16) .. big_endian(length, 2) end
    return char(byte_32) .. big_endian(length, 4)
end

-- Return n if the table's keys are 1 to n, else nil.
local function array_length(table)
    local count, last = 0, 0
    for key in next, table do
        if type(key) ~= "number" or key <= 0 or floor(key) ~= key then return nil end
        if key > last then last = key end
        count = count + 1
    end
    return last == count and count or nil
end

local pack_value

local function pack_members(parts, size, value, depth, state)
    local length = array_length(value)
    if length then
        parts[size] = pack_head(length, 0x90, 15, nil, 0xDC, 0xDD)
        for at = 1, length do size = pack_value(parts, size, rawget(value, at), depth, state) end
        return size
    end
    local head, count = size, 0
    for key, member in next, value do
        size = pack_value(parts, size, key, depth, state)
        size = pack_value(parts, size, member, depth, state)
        count = count + 1
    end
    parts[head] = pack_head(count, 0x80, 15, nil, 0xDE, 0xDF)
    return size
end

-- A large table that occurs again is copied. Tables that share their members then reach the memory limit at once.
local function pack_table(parts, size, value, depth, state)
    local is_enclosing, span, cuts = state.enclosing[value], state.spans[value], state.cuts
    if is_enclosing and (depth >= CYCLE_DEPTH or size > CYCLE_PARTS) then
        parts[size], state.cuts = "\192", cuts + 1
        return size
    elseif span and depth <= span.depth then
        parts[size] = concat(parts, "", span.first, span.last)
        return size
    elseif depth == NESTING_MAX then
        raise(format("Cannot pack tables that are nested more than %d deep.", depth))
    end
    state.enclosing[value] = true
    local last = pack_members(parts, size, value, depth + 1, state)
    state.enclosing[value] = is_enclosing
    if last - size >= COPIED_PARTS_MIN and state.cuts == cuts then
        state.spans[value] = {first = size, last = last, depth = depth}
    end
    return last
end

function pack_value(parts, size, value, depth, state)
    local kind = type(value)
    size = size + 1
    if kind == "table" then return pack_table(parts, size, value, depth, state) end
    if kind == "string" then
        parts[size] = pack_head(#value, 0xA0, 31, 0xD9, 0xDA, 0xDB) .. value
    elseif kind == "number" then
        local is_integer = floor(value) == value and value >= -INT64_LIMIT and value < INT64_LIMIT
        parts[size] = is_integer and pack_integer(value) or host.pack_float(value)
    elseif kind == "boolean" then
        parts[size] = value and "\195" or "\194"
    else
        parts[size] = "\192"
    end
    return size
end

-- Unpacking

local function need(text, position, size)
    if position + size - 1 > #text then raise("Missing bytes in input.") end
end

local function unsigned(text, position, size)
    need(text, position, size)
    -- Redis always reads 64 bits as signed.
    if size == 8 then return host.unpack_int64(sub(text, position, position + 7)), position + 8 end
    local value = 0
    for at = position, position + size - 1 do value = value * 256 + byte(text, at) end
    return value, position + size
end

local function signed(text, position, size)
    local value, after = unsigned(text, position, size)
    local limit = 256 ^ size
    return size < 8 and value >= limit / 2 and value - limit or value, after
end

local function text_of(text, position, length)
    need(text, position, length)
    return sub(text, position, position + length - 1), position + length
end

local unpack_value

local function array_of(text, position, length)
    local array = {}
    for at = 1, length do array[at], position = unpack_value(text, position) end
    return array, position
end

local function map_of(text, position, length)
    local map = {}
    for _ = 1, length do
        local key, value
        key, position = unpack_value(text, position)
        value, position = unpack_value(text, position)
        if key == nil then raise("table index is nil") end
        map[key] = value
    end
    return map, position
end

local sized = { -- by type byte: the integer reader, its width, and the payload reader if that integer is a length
    [0xCC] = {unsigned, 1}, [0xCD] = {unsigned, 2}, [0xCE] = {unsigned, 4}, [0xCF] = {unsigned, 8},
    [0xD0] = {signed, 1}, [0xD1] = {signed, 2}, [0xD2] = {signed, 4}, [0xD3] = {signed, 8},
    [0xD9] = {unsigned, 1, text_of}, [0xDA] = {unsigned, 2, text_of}, [0xDB] = {unsigned, 4, text_of},
    [0xDC] = {unsigned, 2, array_of}, [0xDD] = {unsigned, 4, array_of},
    [0xDE] = {unsigned, 2, map_of}, [0xDF] = {unsigned, 4, map_of},
}

function unpack_value(text, position)
    need(text, position, 1)
    local first = byte(text, position)
    position = position + 1
    if first < 0x80 then return first, position end
    if first < 0x90 then return map_of(text, position, first - 0x80) end
    if first < 0xA0 then return array_of(text, position, first - 0x90) end
    if first < 0xC0 then return text_of(text, position, first - 0xA0) end
    if first >= 0xE0 then return first - 256, position end
    if first == 0xC0 then return nil, position end
    if first == 0xC2 or first == 0xC3 then return first == 0xC3, position end
    if first == 0xCA or first == 0xCB then
        local size = first == 0xCA and 4 or 8
        need(text, position, size)
        return host.unpack_float(sub(text, position, position + size - 1)), position + size
    end
    local reader = sized[first]
    if not reader then raise("Bad data format in input.") end
    local value, after = reader[1](text, position, reader[2])
    if reader[3] then return reader[3](text, after, value) end
    return value, after
end

local function checked_text(value, name)
    if type(value) == "number" then value = tostring(value) end
    if type(value) ~= "string" then
        raise("bad argument #1 to '" .. name .. "' (string expected, got "
            .. (value == nil and "no value" or type(value)) .. ")")
    end
    return value
end

local function unpack_all(text, limit, offset)
    if offset < 0 or limit < 0 then
        raise(format("Invalid request to unpack with offset of %d and limit of %d.", offset, #text))
    elseif offset > #text then
        raise(format("Start offset %d greater than input length %d.", offset, #text))
    end
    local values, count, position = {}, 0, offset + 1
    while position <= #text and count < limit do
        count = count + 1
        values[count], position = unpack_value(text, position)
    end
    return values, count, position > #text and -1 or position - 1
end

-- With no limit and offset, return all values. Otherwise return the next offset, followed by the values.
local function unpack_from(text, limit, offset)
    if limit == 0 and offset == 0 then
        local values, count = unpack_all(text, 2147483647, 0)
        return unpack(values, 1, count)
    end
    local values, count, after = unpack_all(text, limit, offset)
    return after, unpack(values, 1, count)
end

return {
    _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0",
    pack = function(...)
        local count = select("#", ...)
        if count == 0 then raise("bad argument #0 to 'pack' (MessagePack pack needs input.)") end
        local text = count == 1 and codecs.pack((...))
        if text then return text end
        local parts, size, state = {}, 0, {enclosing = {}, spans = {}, cuts = 0}
        for at = 1, count do size = pack_value(parts, size, (select(at, ...)), 0, state) end
        return concat(parts)
    end,
    unpack = function(text)
        text = checked_text(text, "unpack")
        local value = codecs.unpack(text)
        if value ~= nil then return value end
        return unpack_from(text, 0, 0)
    end,
    unpack_one = function(text, offset)
        return unpack_from(checked_text(text, "unpack_one"), 1, tonumber(offset) or 0)
    end,
    unpack_limit = function(text, limit, offset)
        return unpack_from(checked_text(text, "unpack_limit"), tonumber(limit) or 0, tonumber(offset) or 0)
    end,
}
