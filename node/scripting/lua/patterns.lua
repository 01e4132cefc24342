-- Interruptible versions of string.find, match, gmatch and gsub.
--
-- Lua's matcher is written in C and calls no hooks, and a short pattern can keep it busy for hours. It is used only
-- where its running time is bounded. Everything else is matched here, where a hook can interrupt, by the same rules:
-- https://www.lua.org/manual/5.1/manual.html#5.4.1

local string, raise, with_hooks, poll_host = ...
local byte, char, sub = string.byte, string.char, string.sub
-- The C versions. An argument error names the variable through which the function was called.
local find, match, gmatch, gsub = string.find, string.match, string.gmatch, string.gsub
local concat, floor, getmetatable, ipairs, max, min, rawset, setmetatable, tonumber, type, unpack =
    table.concat, math.floor, getmetatable, ipairs, math.max, math.min, rawset, setmetatable, tonumber, type, unpack

local STEPS_MAX = 1e7 -- steps of the C matcher, about 50 ms
local STEPS_SINGLE_MAX = 1e8 -- without backtracking, at most a second
local STEPS_LITERAL_MAX = 1e10 -- for a literal search, where a step is part of a memcmp
local PATTERN_SHORT_BYTES = 32 -- steps take longer with patterns above this size
local PATTERN_MAX_BYTES = 1e6
local REPETITIONS_MAX = 200 -- each one uses a C stack frame
local LUA_REPETITIONS_MAX = 1000 -- each one uses a Lua stack frame
local PATTERNS_MAX = 1000 -- size of the cache of short patterns, which counts toward the memory limit
local PATTERN_CACHED_BYTES = 200
local SUBJECT_LONG_BYTES = 1e6 -- the host is polled before a search of more
local SUBJECT_SHORT_BYTES = 1000 -- it has no more matches than there are instructions between two hooks
local CAPTURES_MAX = 32
local UNFINISHED, POSITION = -1, -2

-- Parsing patterns

local function malformed(reason) raise("malformed pattern (" .. reason .. ")") end

-- Whether string.find searches for the pattern as it is. For this, as for matching, a pattern ends at its first NUL.
local function is_literal(pattern)
    local special = find(pattern, "[%z%^%$%*%+%?%.%(%[%%%-]")
    return not special or byte(pattern, special) == 0
end

-- Return the end of the class that starts at `at`: a character, %x or [set].
local function class_end(pattern, at)
    local first = sub(pattern, at, at)
    if first == "%" then
        if at == #pattern then malformed("ends with '%'") end
        return at + 1
    elseif first == "[" then
        at = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
        repeat -- a leading ] is part of the set
            if at > #pattern then malformed("missing ']'") end
            at = at + (sub(pattern, at, at) == "%" and 2 or 1)
        until sub(pattern, at, at) == "]"
        return at
    end
    return at
end

-- Return a lazily filled table that maps each byte value to whether the class matches it.
local function codes_of(class)
    return setmetatable({}, {__index = function(codes, code)
        local is_in
        if #class == 1 then is_in = class == "." or byte(class) == code else is_in = find(char(code), class) ~= nil end
        rawset(codes, code, is_in)
        return is_in
    end})
end

local function parse(pattern)
    pattern = match(pattern, "^%Z*")
    if #pattern > PATTERN_MAX_BYTES then malformed("more than " .. PATTERN_MAX_BYTES .. " bytes") end
    local items, at, open, repetitions = {}, 1, 0, 0
    local anchored = sub(pattern, 1, 1) == "^"
    if anchored then at = 2 end
    while at <= #pattern do
        local two = sub(pattern, at, at + 1)
        local first = sub(two, 1, 1)
        local item
        if first == "(" then
            item = {kind = two == "()" and "position" or "open"}
            at = at + (two == "()" and 2 or 1)
            if item.kind == "open" then open = open + 1 end
        elseif first == ")" then
            if open == 0 then raise("invalid pattern capture") end
            item, at, open = {kind = "close"}, at + 1, open - 1
        elseif first == "$" and at == #pattern then
            item, at = {kind = "end"}, at + 1
        elseif two == "%b" then
            if at + 3 > #pattern then raise("unbalanced pattern") end
            item = {kind = "balance", opening = byte(pattern, at + 2), closing = byte(pattern, at + 3)}
            at = at + 4
        elseif two == "%f" then
            if sub(pattern, at + 2, at + 2) ~= "[" then raise("missing '[' after '%f' in pattern") end
            local stop = class_end(pattern, at + 2)
            item, at = {kind = "frontier", codes = codes_of(sub(pattern, at + 2, stop))}, stop + 1
        elseif find(two, "%%%d") then
            item, at = {kind = "back", number = tonumber(sub(two, 2))}, at + 2
        else
            local stop = class_end(pattern, at)
            item = {kind = "class", codes = codes_of(sub(pattern, at, stop))}
            at = stop + 1
            local repetition = sub(pattern, at, at)
            if repetition ~= "" and find("*+-?", repetition, 1, true) then
                item.repetition, at, repetitions = repetition, at + 1, repetitions + 1
                if repetitions > LUA_REPETITIONS_MAX then raise("pattern too complex") end
            end
        end
        items[#items + 1] = item
    end
    return items, anchored
end

-- Return the longest subject that the C matcher handles within STEPS_MAX. In the worst case it tries every way to
-- divide the subject among the non-final repetitions, from every start position.
local function length_max(pattern)
    if is_literal(pattern) then return STEPS_SINGLE_MAX / #pattern end
    local items, anchored = parse(pattern)
    local choices, optional = 0, 0
    for at, item in ipairs(items) do
        if item.kind == "balance" or item.kind == "back" then
            choices = choices + 1
        elseif item.repetition == "?" then
            optional = optional + 1
        elseif item.repetition and at < #items then
            choices = choices + 1
        end
    end
    if choices + optional > REPETITIONS_MAX then return -1 end
    local one_pass = #pattern <= PATTERN_SHORT_BYTES and 1 / 0 or STEPS_SINGLE_MAX / #pattern
    if choices + optional == 0 then return (anchored or #items == 1) and one_pass or STEPS_SINGLE_MAX / #pattern end
    if not anchored then choices = choices + 1 end
    local steps = STEPS_MAX / 2 ^ optional / max(1, #pattern / PATTERN_SHORT_BYTES)
    return choices == 0 and (steps >= 1 and one_pass or -1) or floor(steps ^ (1 / choices)) - 1
end

local cache, cache_size = nil, PATTERNS_MAX

local function coerce(value) return type(value) == "number" and value .. "" or value end

-- Return the arguments as the C matcher sees them, and whether it will finish quickly. That includes invalid arguments,
-- so that it raises its usual errors. The last result is the length of a valid subject, or else 0.
local function examine(text, pattern)
    if type(text) ~= "string" or type(pattern) ~= "string" then
        text, pattern = coerce(text), coerce(pattern)
        if type(text) ~= "string" or type(pattern) ~= "string" then return text, pattern, true, 0 end
    end
    if #text > SUBJECT_LONG_BYTES then poll_host() end
    local limit = cache and cache[pattern]
    if not limit and #pattern > PATTERN_CACHED_BYTES then
        limit = length_max(pattern)
    elseif not limit then
        if cache_size >= PATTERNS_MAX then cache, cache_size = {}, 0 end
        limit = length_max(pattern)
        cache[pattern], cache_size = limit, cache_size + 1
    end
    return text, pattern, #text <= limit, #text
end

-- Matching

local function new_matcher(text, items)
    local starts, lengths, level = {}, {}, 0
    local match_items

    local function captured(at, index, length)
        if level >= CAPTURES_MAX then raise("too many captures") end
        level = level + 1
        starts[level], lengths[level] = at, length
        local stop = match_items(at, index + 1)
        if not stop then level = level - 1 end
        return stop
    end

    local function close(at, index)
        local closed = level
        while closed > 0 and lengths[closed] ~= UNFINISHED do closed = closed - 1 end
        if closed == 0 then raise("invalid pattern capture") end
        lengths[closed] = at - starts[closed]
        local stop = match_items(at, index + 1)
        if not stop then lengths[closed] = UNFINISHED end
        return stop
    end

    local function balanced(at, item)
        if byte(text, at) ~= item.opening then return nil end
        local depth = 1
        for stop = at + 1, #text do
            local code = byte(text, stop)
            if code == item.closing then
                depth = depth - 1
                if depth == 0 then return stop + 1 end
            elseif code == item.opening then
                depth = depth + 1
            end
        end
    end

    local function repeated(at, index, item)
        local codes, repetition = item.codes, item.repetition
        if repetition == "-" then
            while true do
                local stop = match_items(at, index + 1)
                if stop then return stop end
                local code = byte(text, at)
                if not code or not codes[code] then return nil end
                at = at + 1
            end
        end
        local last, most = at, repetition == "?" and at + 1 or #text + 1
        while last < most and last <= #text and codes[byte(text, last)] do last = last + 1 end
        for next_at = last, repetition == "+" and at + 1 or at, -1 do
            local stop = match_items(next_at, index + 1)
            if stop then return stop end
        end
    end

    -- Match the items from `index` on at position `at`. Return the end of the match, or nil.
    function match_items(at, index)
        while true do
            local item = items[index]
            if not item then return at end
            local kind = item.kind
            if kind == "class" then
                if item.repetition then return repeated(at, index, item) end
                local code = byte(text, at)
                if not code or not item.codes[code] then return nil end
                at = at + 1
            elseif kind == "open" then
                return captured(at, index, UNFINISHED)
            elseif kind == "position" then
                return captured(at, index, POSITION)
            elseif kind == "close" then
                return close(at, index)
            elseif kind == "end" then
                return at == #text + 1 and at or nil
            elseif kind == "balance" then
                at = balanced(at, item)
                if not at then return nil end
            elseif kind == "frontier" then
                if item.codes[byte(text, at - 1) or 0] or not item.codes[byte(text, at) or 0] then return nil end
            else
                local length = item.number <= level and lengths[item.number]
                if not length or length == UNFINISHED then raise("invalid capture index") end
                if sub(text, starts[item.number], starts[item.number] + length - 1) ~= sub(text, at, at + length - 1) then
                    return nil
                end
                at = at + length
            end
            index = index + 1
        end
    end

    -- Return a capture of the last match. If the pattern has none, capture 1 is the whole match.
    local function capture(number, start, stop)
        if number > level then
            if number ~= 1 then raise("invalid capture index") end
            return sub(text, start, stop - 1)
        end
        if lengths[number] == POSITION then return starts[number] end
        if lengths[number] == UNFINISHED then raise("unfinished capture") end
        return sub(text, starts[number], starts[number] + lengths[number] - 1)
    end

    local function begin(at)
        level = 0
        return match_items(at, 1)
    end

    return begin, capture, function() return level end
end

-- Return the start, the end + 1, the capture function and the number of captures, or nil if there is no match.
local function search(text, pattern, from)
    local items, anchored = parse(pattern)
    local begin, capture, level = new_matcher(text, items)
    for at = from, anchored and from or #text + 1 do
        local stop = begin(at)
        if stop then return at, stop, capture, level() end
    end
end

local function captures(start, stop, capture, count)
    local values = {}
    for number = 1, count do values[number] = capture(number, start, stop) end
    return unpack(values, 1, count)
end

local function first_position(text, from)
    from = floor(tonumber(from) or 1)
    if from < 0 then from = #text + from + 1 end
    return from >= 1 and min(from, #text + 1) or 1
end

-- Search for a literal string in linear time (Knuth-Morris-Pratt).
local function search_literal(text, part, from)
    local back, length = {0}, 0 -- the failure function, by matched length
    for at = 2, #part do
        local code = byte(part, at)
        while length > 0 and code ~= byte(part, length + 1) do length = back[length] end
        if code == byte(part, length + 1) then length = length + 1 end
        back[at] = length
    end
    length = 0
    for at = from, #text do
        local code = byte(text, at)
        while length > 0 and code ~= byte(part, length + 1) do length = back[length] end
        if code == byte(part, length + 1) then length = length + 1 end
        if length == #part then return at - length + 1, at end
    end
end

local exports = {}

function exports.find(text, pattern, from, plain)
    local is_quick
    if not plain then text, pattern, is_quick = examine(text, pattern) end
    if is_quick then return find(text, pattern, from) end
    if plain or is_literal(pattern) then
        local are_texts = type(text) == "string" and type(pattern) == "string"
        if are_texts and #text > SUBJECT_LONG_BYTES then poll_host() end
        if not are_texts or #text * #pattern <= STEPS_LITERAL_MAX then return find(text, pattern, from, true) end
        return search_literal(text, pattern, first_position(text, from))
    end
    local start, stop, capture, count = search(text, pattern, first_position(text, from))
    if start then return start, stop - 1, captures(start, stop, capture, count) end
end

function exports.match(text, pattern, from)
    local text, pattern, is_quick = examine(text, pattern)
    if is_quick then return match(text, pattern, from) end
    local start, stop, capture, count = search(text, pattern, first_position(text, from))
    if start then return captures(start, stop, capture, count > 0 and count or 1) end
end

function exports.gmatch(text, pattern)
    if type(pattern) == "string" and byte(pattern) == 94 then pattern = "%" .. pattern end -- here, ^ is no anchor
    local text, pattern, is_quick = examine(text, pattern)
    if is_quick then return gmatch(text, pattern) end
    local begin, capture, level = new_matcher(text, (parse(pattern)))
    local from = 1
    return function()
        for at = from, #text + 1 do
            local stop = begin(at)
            if stop then
                from = stop > at and stop or at + 1
                return captures(at, stop, capture, level() > 0 and level() or 1)
            end
        end
        from = #text + 2
    end
end

local function replacement(value, start, stop, capture, count, whole)
    local kind, result = type(value), nil
    if kind == "table" then
        result = value[capture(1, start, stop)]
    elseif kind == "function" then
        result = value(captures(start, stop, capture, count > 0 and count or 1))
    else
        return (gsub(value, "%%(.?)", function(escaped)
            if escaped == "0" then return whole end
            if find(escaped, "%d") then return capture(tonumber(escaped), start, stop) end
            return escaped
        end))
    end
    if not result then return whole end
    if type(result) ~= "string" and type(result) ~= "number" then
        raise("invalid replacement value (a " .. type(result) .. ")")
    end
    return result
end

-- Return a replacement with which the C version of gsub can be interrupted, or nil if there is none.
local function guard_replacement(text, value)
    if type(value) == "string" then -- a long run of %1 takes time at each match, even if it adds nothing to the result
        local is_long = #value > PATTERN_SHORT_BYTES and #text * #value > STEPS_SINGLE_MAX
        return not (is_long and find(value, "%", 1, true)) and value or nil
    end
    if type(value) == "table" and getmetatable(value) ~= nil then return function(key) return value[key] end end
    return with_hooks(value)
end

function exports.gsub(text, pattern, value, limit)
    local text, pattern, is_quick, length = examine(text, pattern)
    if is_quick and length > SUBJECT_SHORT_BYTES then
        local guarded = guard_replacement(text, value)
        value, is_quick = guarded or value, guarded ~= nil
    end
    if is_quick or not find("string number table function", type(value), 1, true) then
        return gsub(text, pattern, value, limit)
    end
    local items, anchored = parse(pattern)
    local begin, capture, level = new_matcher(text, items)
    local parts, at, count = {}, 1, 0
    limit = tonumber(limit) or #text + 1
    while count < limit do
        local stop = begin(at)
        if stop then
            count = count + 1
            parts[#parts + 1] = replacement(value, at, stop, capture, level(), sub(text, at, stop - 1))
        end
        if stop and stop > at then
            at = stop
        elseif at <= #text then
            parts[#parts + 1] = sub(text, at, at)
            at = at + 1
        else
            break
        end
        if anchored then break end
    end
    parts[#parts + 1] = sub(text, at)
    return concat(parts), count
end

return exports
