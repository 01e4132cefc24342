-- Conversion between RESP replies and Lua values, following Redis's rules for scripts.

local string, host, check_reply = ...
local byte, find, format, gsub, sub = string.byte, string.find, string.format, string.gsub, string.sub
local concat, getmetatable, next, pairs, select, tonumber, type =
    table.concat, debug.getmetatable, next, pairs, select, tonumber, type

local NESTING_MAX = 3000 -- deeper levels become an error, as in Redis when its stack is full
local UNCHECKED_BYTES = 262144 -- a reply can grow by this much between two checks of its limits

local exports = {UNCHECKED_BYTES = UNCHECKED_BYTES}

-- RESP to Lua

local decode_at

local function decode_items(text, position, count)
    local items = {}
    for at = 1, count do items[at], position = decode_at(text, position) end
    return items, position
end

local function decode_map(text, position, count)
    local map = {}
    for _ = 1, count do
        local key, value
        key, position = decode_at(text, position)
        value, position = decode_at(text, position)
        if key ~= nil then map[key] = value end
    end
    return map, position
end

-- Return the value that starts at `position`, and the next position.
function decode_at(text, position)
    local kind = byte(text, position)
    local stop = find(text, "\r\n", position, true)
    local after = stop + 2
    if kind == 36 then -- $
        local length = tonumber(sub(text, position + 1, stop - 1))
        if length < 0 then return false, after end
        return sub(text, after, after + length - 1), after + length + 2
    end
    local line = sub(text, position + 1, stop - 1)
    if kind == 58 then return tonumber(line), after end -- :
    if kind == 42 then -- *
        local count = tonumber(line)
        if count < 0 then return false, after end
        return decode_items(text, after, count)
    end
    if kind == 43 then return {ok = line}, after end -- +
    if kind == 45 then return {err = line, ignore_error_stats_update = true}, after end -- -
    if kind == 95 then return nil, after end -- _
    if kind == 35 then return line == "t", after end -- #
    if kind == 44 then return {double = tonumber(line)}, after end -- ,
    if kind == 40 then return {big_number = line}, after end -- (
    if kind == 37 then -- %
        local map
        map, after = decode_map(text, after, tonumber(line))
        return {map = map}, after
    end
    if kind == 126 then -- ~
        local set = {}
        for _ = 1, tonumber(line) do
            local member
            member, after = decode_at(text, after)
            set[member] = true
        end
        return {set = set}, after
    end
    if kind == 61 then -- =
        local length = tonumber(line)
        local body = sub(text, after, after + length - 1)
        return {verbatim_string = {format = sub(body, 1, 3), string = sub(body, 5)}}, after + length + 2
    end
    return decode_at(text, select(2, decode_map(text, after, tonumber(line)))) -- | (attributes are skipped)
end

-- Return the Lua value of an encoded reply.
function exports.decode(text) return (decode_at(text, 1)) end

-- Lua to RESP

local function bulk(text) return "$" .. #text .. "\r\n" .. text .. "\r\n" end

local function on_one_line(text) return (gsub(text, "[\r\n]", " ")) end

local encode_value
local reply_bytes, checked_bytes -- counted while encoding, because tables can repeat strings and share subtables

-- Append a part, and return the new size.
local function append(parts, size, part)
    reply_bytes = reply_bytes + #part
    if reply_bytes > checked_bytes + UNCHECKED_BYTES then
        check_reply(reply_bytes, 2) -- the joined parts, and the host's copy
        checked_bytes = reply_bytes
    end
    parts[size + 1] = part
    return size + 1
end

-- Each encoder appends to `parts` and returns its new size.
local function encode_map(parts, size, map, client_resp, script_resp, depth)
    local head, count = size + 1, 0
    size = head
    for key, value in pairs(map) do
        size = encode_value(parts, size, key, client_resp, script_resp, depth)
        size = encode_value(parts, size, value, client_resp, script_resp, depth)
        count = count + 1
    end
    append(parts, head - 1, client_resp == 3 and "%" .. count .. "\r\n" or "*" .. 2 * count .. "\r\n")
    return size
end

local function encode_set(parts, size, set, client_resp, script_resp, depth)
    local head, count = size + 1, 0
    size = head
    for member in pairs(set) do
        size = encode_value(parts, size, member, client_resp, script_resp, depth)
        count = count + 1
    end
    append(parts, head - 1, (client_resp == 3 and "~" or "*") .. count .. "\r\n")
    return size
end

local function encode_array(parts, size, array, client_resp, script_resp, depth)
    local head, count = size + 1, 0
    size = head
    local value = array[1]
    while value ~= nil do
        if type(value) == "string" then
            size = append(parts, size, "$" .. #value .. "\r\n" .. value .. "\r\n")
        else
            size = encode_value(parts, size, value, client_resp, script_resp, depth)
        end
        count = count + 1
        value = array[count + 1]
    end
    append(parts, head - 1, "*" .. count .. "\r\n")
    return size
end

-- Strip the metatable, because script code must not run once the script has ended.
local function without_metatable(table)
    if not getmetatable(table) then return table end
    local copy = {}
    for key, value in next, table do copy[key] = value end
    return copy
end

-- Encode a table with a special field such as `err` or `ok`, checking them in the same order as Redis.
local function encode_field(table, client_resp)
    if type(table.err) == "string" then return "-" .. on_one_line(table.err) .. "\r\n" end
    if type(table.ok) == "string" then return "+" .. on_one_line(table.ok) .. "\r\n" end
    if type(table.double) == "number" then
        -- lupa passes whole numbers to Python as integers, which drops the sign of zero.
        local text = table.double == 0 and 1 / table.double < 0 and "-0" or host.format_double(table.double)
        return client_resp == 3 and "," .. text .. "\r\n" or bulk(text)
    end
    if type(table.big_number) == "string" then
        local text = on_one_line(table.big_number)
        return client_resp == 3 and "(" .. text .. "\r\n" or bulk(text)
    end
    local verbatim = table.verbatim_string
    if type(verbatim) == "table" then verbatim = without_metatable(verbatim) end
    if type(verbatim) == "table" and type(verbatim.format) == "string" and type(verbatim.string) == "string" then
        if client_resp == 2 then return bulk(verbatim.string) end
        return "=" .. #verbatim.string + 4 .. "\r\n" .. sub(verbatim.format .. "   ", 1, 3) .. ":" .. verbatim.string
            .. "\r\n"
    end
end

function encode_value(parts, size, value, client_resp, script_resp, depth)
    local kind = type(value)
    if kind == "table" then
        if depth > NESTING_MAX then return append(parts, size, "-ERR reached lua stack limit\r\n") end
        value = without_metatable(value)
        local encoded = encode_field(value, client_resp)
        if encoded then return append(parts, size, encoded) end
        if type(value.map) == "table" then
            return encode_map(parts, size, without_metatable(value.map), client_resp, script_resp, depth + 1)
        end
        if type(value.set) == "table" then
            return encode_set(parts, size, without_metatable(value.set), client_resp, script_resp, depth + 1)
        end
        return encode_array(parts, size, value, client_resp, script_resp, depth + 1)
    end
    if kind == "string" then return append(parts, size, bulk(value)) end
    local part
    if kind == "number" then
        part = format(":%d\r\n", value)
    elseif kind == "boolean" and script_resp == 3 then
        part = client_resp == 3 and (value and "#t\r\n" or "#f\r\n") or (value and ":1\r\n" or ":0\r\n")
    elseif value == true then
        part = ":1\r\n"
    else
        part = client_resp == 3 and "_\r\n" or "$-1\r\n"
    end
    parts[size + 1], reply_bytes = part, reply_bytes + #part -- the table around it checks the limits
    return size + 1
end

-- Return the encoded reply for a Lua value.
function exports.encode(value, client_resp, script_resp)
    local parts = {}
    reply_bytes, checked_bytes = 0, 0
    encode_value(parts, 0, value, client_resp, script_resp, 1)
    return concat(parts)
end

return exports
