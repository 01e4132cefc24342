-- The cjson library, with the same results, limits and errors as in Redis (lua-cjson 2.1.0).

local string, null, raise, codecs, protect, raw_metatable = ...
local byte, char, find, format, gsub, lower, match, sub =
    string.byte, string.char, string.find, string.format, string.gsub, string.lower, string.match, string.sub
local concat, floor, next, pairs, rawget, select, setmetatable, tonumber, type =
    table.concat, math.floor, next, pairs, rawget, select, setmetatable, tonumber, type

local INFINITY = 1 / 0
local COPIED_PARTS_MIN = 64
local DEFAULTS = {
    encode_max_depth = 1000, decode_max_depth = 1000, encode_number_precision = 14, encode_keep_buffer = true,
    encode_invalid_numbers = false, decode_invalid_numbers = true, decode_array_with_array_mt = false,
    sparse_convert = false, sparse_ratio = 2, sparse_safe = 10,
}

local ARRAY_METATABLE = protect({__is_cjson_array = true})

local function fail(...) raise(format(...)) end

-- Encoding

local escapes = {["\""] = "\\\"", ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n",
                 ["\f"] = "\\f", ["\r"] = "\\r", ["\127"] = "\\u007f"}
for code = 0, 31 do escapes[char(code)] = escapes[char(code)] or format("\\u%04x", code) end

local function quote(text)
    if find(text, "[%c\"\\/]") then text = gsub(text, "[%c\"\\/]", escapes) end
    return "\"" .. text .. "\""
end

local function reject(value, reason) fail("Cannot serialise %s: %s", type(value), reason) end

local function format_number(config, value)
    if value ~= value or value == INFINITY or value == -INFINITY then
        if config.encode_invalid_numbers == "null" then return "null" end
        if not config.encode_invalid_numbers then reject(value, "must not be NaN or Inf") end
        if value ~= value then return "nan" end
    end
    return format(config.number_format, value)
end

-- Return the length of an array, including holes, or nil if the table must be encoded as an object.
local function array_length(config, table)
    local metatable = raw_metatable(table)
    if metatable and metatable.__is_cjson_array then return #table end
    local last, count = 0, 0
    for key in next, table do
        if type(key) ~= "number" or key < 1 or key >= 2 ^ 31 or floor(key) ~= key then return nil end
        if key > last then last = key end
        count = count + 1
    end
    if config.sparse_ratio > 0 and last > count * config.sparse_ratio and last > config.sparse_safe then
        if not config.sparse_convert then reject(table, "excessively sparse array") end
        return nil
    end
    return last > 0 and last or nil
end

local encode

local function encode_members(config, parts, size, table, depth)
    local length = array_length(config, table)
    if length then
        for at = 1, length do
            size = size + 1
            parts[size] = at == 1 and "[" or ","
            size = encode(config, parts, size, rawget(table, at), depth)
        end
        parts[size + 1] = length == 0 and "[]" or "]"
        return size + 1
    end
    local separator = "{"
    for key, value in next, table do
        local kind, name = type(key), nil
        if kind == "string" then
            name = quote(key)
        elseif kind == "number" then
            name = "\"" .. format_number(config, key) .. "\""
        else
            reject(key, "table key must be a number or string")
        end
        size = size + 1
        parts[size] = separator .. name .. ":"
        size = encode(config, parts, size, value, depth)
        separator = ","
    end
    parts[size + 1] = separator == "{" and "{}" or "}"
    return size + 1
end

-- A large table that occurs again is copied. Tables that share their members then reach the memory limit at once.
-- `parts` also has the span of each large table, under that table.
local function encode_table(config, parts, size, table, depth)
    if depth > config.encode_max_depth then fail("Cannot serialise, excessive nesting (%d)", depth) end
    local span = parts[table]
    if span and depth <= span.depth then
        parts[size + 1] = concat(parts, "", span.first, span.last)
        return size + 1
    end
    local last = encode_members(config, parts, size, table, depth)
    if last - size >= COPIED_PARTS_MIN then parts[table] = {first = size + 1, last = last, depth = depth} end
    return last
end

function encode(config, parts, size, value, depth)
    local kind = type(value)
    if kind == "table" then return encode_table(config, parts, size, value, depth + 1) end
    local text
    if kind == "string" then
        text = quote(value)
    elseif kind == "number" then
        text = format_number(config, value)
    elseif kind == "boolean" then
        text = value and "true" or "false"
    elseif value == nil or value == null then
        text = "null"
    else
        reject(value, "type not supported")
    end
    parts[size + 1] = text
    return size + 1
end

-- Decoding

local unescaped = {["\""] = "\"", ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t"}
local token_names = {["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
                     [":"] = "T_COLON", [","] = "T_COMMA"}

local function utf8(code)
    if code < 0x80 then return char(code) end
    if code < 0x800 then return char(0xC0 + floor(code / 0x40), 0x80 + code % 0x40) end
    if code < 0x10000 then
        return char(0xE0 + floor(code / 0x1000), 0x80 + floor(code / 0x40) % 0x40, 0x80 + code % 0x40)
    end
    return char(0xF0 + floor(code / 0x40000), 0x80 + floor(code / 0x1000) % 0x40, 0x80 + floor(code / 0x40) % 0x40,
        0x80 + code % 0x40)
end

-- Decode the \u escape at `position`. Return it and the next position, or nil if it is invalid.
local function unicode(text, position)
    local digits = match(text, "^\\u(%x%x%x%x)", position)
    if not digits then return nil end
    local code = tonumber(digits, 16)
    if code < 0xD800 or code > 0xDFFF then return utf8(code), position + 6 end
    local second = match(text, "^\\u(%x%x%x%x)", position + 6)
    second = second and tonumber(second, 16)
    if code > 0xDBFF or not second or second < 0xDC00 or second > 0xDFFF then return nil end
    return utf8((code - 0xD800) * 0x400 + second - 0xDC00 + 0x10000), position + 12
end

-- Return the name that Redis's error messages use for the token at `position`.
local function token_name(text, position)
    local first = sub(text, position, position)
    if first == "" or first == "\0" then return "T_END" end
    if token_names[first] then return token_names[first] end
    if first == "\"" then return "T_STRING" end
    if find(first, "[%d-]") then return "T_NUMBER" end
    if find(text, "^true", position) or find(text, "^false", position) then return "T_BOOLEAN" end
    if find(text, "^null", position) then return "T_NULL" end
    return "invalid token"
end

local function expected(what, text, position, reason)
    fail("Expected %s but found %s at character %d", what, reason or token_name(text, position), position)
end

local function skip_space(text, position) return find(text, "[^ \t\r\n]", position) or #text + 1 end

-- Decode the string whose opening quote is at `position`. Return it and the next position.
local function decode_string(text, position, what)
    local start = position + 1
    local stop = find(text, "[\"\\%z]", start)
    if stop and byte(text, stop) == 34 then return sub(text, start, stop - 1), stop + 1 end
    local parts = {}
    while stop and byte(text, stop) == 92 do
        parts[#parts + 1] = sub(text, start, stop - 1)
        local escape = sub(text, stop + 1, stop + 1)
        if escape == "u" then
            local code, after = unicode(text, stop)
            if not code then expected(what, text, stop, "invalid unicode escape code") end
            parts[#parts + 1], start = code, after
        elseif unescaped[escape] then
            parts[#parts + 1], start = unescaped[escape], stop + 2
        else
            expected(what, text, stop, "invalid escape code")
        end
        stop = find(text, "[\"\\%z]", start)
    end
    if not stop or byte(text, stop) == 0 then
        expected(what, text, stop or #text + 1, "unexpected end of string")
    end
    parts[#parts + 1] = sub(text, start, stop - 1)
    return concat(parts), stop + 1
end

-- Also accepts what strtod does beyond JSON: hexadecimal, infinity, NaN and leading zeros.
local function decode_number(config, text, position, what)
    local word = match(text, "^[%w.+-]+", position) or "" -- isolate the token, so that the patterns below are fast
    local digits = match(word, "^[+-]?%d+%.?%d*") or match(word, "^[+-]?%.%d+")
    digits = digits and digits .. (match(word, "^[eE][+-]?%d+", #digits + 1) or "")
    local hexadecimal = match(word, "^-?0[xX]%x+")
    if hexadecimal or (digits and find(digits, "^-?0%d")) or not digits then
        if not config.decode_invalid_numbers then expected(what, text, position, "invalid number") end
        local sign, name = match(word, "^([+-]?)(%a+)")
        name = name and lower(name)
        local size = name and ((sub(name, 1, 8) == "infinity" and 8) or (sub(name, 1, 3) == "inf" and 3)
            or (sub(name, 1, 3) == "nan" and -3))
        if not digits and not size then expected(what, text, position, "invalid number") end
        if size then
            local value = size < 0 and 0 / 0 or (sign == "-" and -INFINITY or INFINITY)
            return value, position + #sign + (size < 0 and -size or size)
        end
    end
    digits = hexadecimal or digits
    return tonumber(digits), position + #digits
end

local decode_value

local function descend(config, depth, position)
    if depth > config.decode_max_depth then
        fail("Found too many nested data structures (%d) at character %d", depth, position - 1)
    end
end

local function decode_object(config, text, position, depth)
    descend(config, depth, position)
    local object = {}
    position = skip_space(text, position)
    if byte(text, position) == 125 then return object, position + 1 end
    while true do
        if byte(text, position) ~= 34 then expected("object key string", text, position) end
        local key, value
        key, position = decode_string(text, position, "object key string")
        position = skip_space(text, position)
        if byte(text, position) ~= 58 then expected("colon", text, position) end
        value, position = decode_value(config, text, skip_space(text, position + 1), depth)
        object[key] = value
        position = skip_space(text, position)
        local separator = byte(text, position)
        if separator == 125 then return object, position + 1 end
        if separator ~= 44 then expected("comma or object end", text, position) end
        position = skip_space(text, position + 1)
    end
end

local function decode_array(config, text, position, depth)
    descend(config, depth, position)
    local array, count = {}, 0
    if config.decode_array_with_array_mt then setmetatable(array, ARRAY_METATABLE) end
    position = skip_space(text, position)
    if byte(text, position) == 93 then return array, position + 1 end
    while true do
        count = count + 1
        array[count], position = decode_value(config, text, position, depth)
        position = skip_space(text, position)
        local separator = byte(text, position)
        if separator == 93 then return array, position + 1 end
        if separator ~= 44 then expected("comma or array end", text, position) end
        position = skip_space(text, position + 1)
    end
end

function decode_value(config, text, position, depth)
    local first = byte(text, position)
    if first == 34 then return decode_string(text, position, "value") end
    if first == 123 then return decode_object(config, text, position + 1, depth + 1) end
    if first == 91 then return decode_array(config, text, position + 1, depth + 1) end
    if first == 45 or (first and first >= 48 and first <= 57) then return decode_number(config, text, position, "value") end
    if find(text, "^true", position) then return true, position + 4 end
    if find(text, "^false", position) then return false, position + 5 end
    if find(text, "^null", position) then return null, position + 4 end
    if config.decode_invalid_numbers and find(text, "^[iInN+][nNaAiI%d.][fFnN%d.]?", position) then
        return decode_number(config, text, position, "value")
    end
    expected("value", text, position)
end

-- The library

local function switch(value, name)
    if value == "on" or value == true then return true end
    if value == "off" or value == false then return false end
    local shown = (type(value) == "string" or type(value) == "number") and value or type(value)
    fail("bad argument #1 to '%s' (invalid option '%s')", name, shown)
end

local function check_integer(value, position, name, minimum, maximum)
    value = tonumber(value)
    if not value or value < minimum or value > maximum then
        fail("bad argument #%d to '%s' (expected integer between %d and %d)", position, name, minimum, maximum)
    end
    return floor(value)
end

local function new()
    local config, changed = {}, false

    local function reset()
        for name, value in pairs(DEFAULTS) do config[name] = value end
        config.number_format = "%.14g"
        changed = false
    end
    reset()

    -- Create a function that sets an option if given a value, and returns the current value.
    local function setting(name, read)
        return function(...)
            if select("#", ...) > 1 then fail("bad argument #2 to '%s' (found too many arguments)", name) end
            if (...) ~= nil then
                config[name] = read((...), name)
                changed = true
            end
            return config[name]
        end
    end

    local function depth(value, name) return check_integer(value, 1, name, 1, 2147483647) end

    local library = {
        _NAME = "cjson", _VERSION = "2.1.0", null = null, new = function() return (new()) end,
        encode = function(...)
            if select("#", ...) ~= 1 then fail("bad argument #1 to 'encode' (expected 1 argument)") end
            local text = not changed and codecs.encode_json((...))
            if text then return text end
            local parts = {}
            encode(config, parts, 0, (...), 0)
            return concat(parts)
        end,
        decode = function(...)
            if select("#", ...) ~= 1 then fail("bad argument #1 to 'decode' (expected 1 argument)") end
            local text = ...
            if type(text) == "number" then text = text .. "" end
            if type(text) ~= "string" then
                fail("bad argument #1 to 'decode' (string expected, got %s)", type(text))
            end
            if #text >= 2 and (byte(text, 1) == 0 or byte(text, 2) == 0) then
                fail("JSON parser does not support UTF-16 or UTF-32")
            end
            local value, position
            if not changed then value = codecs.decode_json(text) end
            if value ~= nil then return value end
            value, position = decode_value(config, text, skip_space(text, 1), 0)
            position = skip_space(text, position)
            if position <= #text and byte(text, position) ~= 0 then expected("the end", text, position) end
            return value
        end,
        encode_max_depth = setting("encode_max_depth", depth),
        decode_max_depth = setting("decode_max_depth", depth),
        encode_number_precision = setting("encode_number_precision", function(value, name)
            value = check_integer(value, 1, name, 1, 14)
            config.number_format = "%." .. value .. "g"
            return value
        end),
        encode_keep_buffer = setting("encode_keep_buffer", switch),
        encode_invalid_numbers = setting("encode_invalid_numbers", function(value, name)
            return value == "null" and value or switch(value, name)
        end),
        decode_invalid_numbers = setting("decode_invalid_numbers", switch),
        decode_array_with_array_mt = setting("decode_array_with_array_mt", switch),
        encode_sparse_array = function(convert, ratio, safe)
            local name = "encode_sparse_array"
            if convert ~= nil then config.sparse_convert = switch(convert, name) end
            if ratio ~= nil then config.sparse_ratio = check_integer(ratio, 2, name, 0, 2147483647) end
            if safe ~= nil then config.sparse_safe = check_integer(safe, 3, name, 0, 2147483647) end
            changed = true
            return config.sparse_convert, config.sparse_ratio, config.sparse_safe
        end,
    }
    return library, function() if changed then reset() end end
end

local library, reset = new()
return {library = library, reset = reset}
