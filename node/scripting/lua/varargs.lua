-- Detect functions that Lua cannot call safely: those with many named parameters followed by `...`.
--
-- Lua 5.1 overflows its stack when such a function gets fewer arguments than it names (CVE-2014-5461). The parameter
-- counts are read from the bytecode, whose format is defined by DumpFunction in Lua's ldump.c.

local string = ...
local byte, dump, find = string.byte, string.dump, string.find

local PARAMETERS_MAX = 3 -- the stack has a few spare slots
local IS_VARARG, NEEDS_ARG = 2, 4 -- functions that use Lua 5.0's `arg` table are safe
local HEADER_BYTES, LINES_AND_UPVALUES_BYTES = 12, 9
local BOOLEAN, NUMBER, TEXT = 1, 3, 4

local code, at, widest

local function read_int()
    local first, second, third, fourth = byte(code, at, at + 3)
    at = at + 4
    return first + 256 * second + 65536 * third + 16777216 * fourth
end

local function skip_ints()
    local count = read_int()
    at = at + 4 * count
end

local function skip_text()
    local size = read_int()
    at = at + 4 + size -- the length takes eight bytes
end

local function visit_function()
    skip_text()
    at = at + LINES_AND_UPVALUES_BYTES
    local names, flags = byte(code, at, at + 1)
    if flags % (2 * IS_VARARG) >= IS_VARARG and flags < NEEDS_ARG and names > widest then widest = names end
    at = at + 3
    skip_ints() -- instructions
    for _ = 1, read_int() do
        local kind = byte(code, at)
        at = at + 1
        if kind == BOOLEAN then at = at + 1 elseif kind == NUMBER then at = at + 8 elseif kind == TEXT then skip_text() end
    end
    for _ = 1, read_int() do visit_function() end
    skip_ints() -- lines
    for _ = 1, read_int() do
        skip_text()
        at = at + 8
    end
    for _ = 1, read_int() do skip_text() end
end

-- Return an error message if the compiled chunk is unsafe, else nil.
return function(chunk, text)
    if not find(text, "...", 1, true) then return nil end
    code, at, widest = dump(chunk), HEADER_BYTES + 1, 0
    visit_function()
    code = nil
    if widest > PARAMETERS_MAX then
        return "a function with '...' has " .. widest .. " named parameters; the limit is " .. PARAMETERS_MAX
    end
end
