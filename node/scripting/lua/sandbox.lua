-- The sandbox: what a script can name, and how it is run.
--
-- Laws: no Python object is ever a value that a script can hold; only strings, numbers and booleans go to the host and
-- come back. What scripts share can't be changed: each library that they see is an empty table in front of the real one.
-- Whatever can run for long in a C function, where no hook is called, is bounded or written in Lua. A script that fills
-- the memory ends.
--
-- Runs once, with the host's functions, the memory in KB that scripts may fill, the other files of this folder, and the
-- compiled data plane's file, or nil.

local host, memory_max_kb, modules, bridge = ...

local _G, assert, collectgarbage, error, gcinfo, getmetatable, ipairs, loadstring, next, newproxy, pairs, pcall,
      rawequal =
    _G, assert, collectgarbage, error, gcinfo, getmetatable, ipairs, loadstring, next, newproxy, pairs, pcall, rawequal
local rawget, rawset, select, setfenv, setmetatable, tonumber, tostring, type, unpack, xpcall =
    rawget, rawset, select, setfenv, setmetatable, tonumber, tostring, type, unpack, xpcall
local coroutine, math, string, table, getinfo, sethook =
    coroutine, math, string, table, debug.getinfo, debug.sethook
local byte, concat, find, floor, gsub, match, sub =
    string.byte, table.concat, string.find, math.floor, string.gsub, string.match, string.sub

local INTERNAL = "=redis"
local NO_MEMORY = "not enough memory"
local READONLY = "Attempt to modify a readonly table"
local HOOK_INSTRUCTIONS = 1000
local UNASKED_KB = 20000 -- an instruction may take the longer, the more memory there is: hooks, times KB, without a question
local COPIED_UNCHECKED_KB = 4096
local LONG_TEXT, LONG_TABLE = 1000000, 10000
local SORT_PLAIN_MAX = 2000
local ERROR_TEXT_MAX, ERROR_SOURCE_MAX = 1000000, 1000
local LEVELS_MAX = 5000 -- Lua counts from the top of the stack to each level
local INT_MAX = 2147483647
local SOURCE_MAX = 4194304 -- the compiler takes up to a quarter of a second for each megabyte
local REP_PLAIN_MAX = 4096
local ARGUMENTS_PLAIN_MAX = 100

-- Protected tables

local contents = setmetatable({}, {__mode = "k"}) -- the real table, by the one that scripts see in its place

-- protect(real) -> what scripts see of it, and the metatable of that
local function protect(real)
    local shown = {}
    local metatable = {
        __index = real,
        __newindex = function() error(READONLY, 2) end,
        __metatable = shown, -- what getmetatable gives can be changed as little as the table itself
    }
    contents[shown] = real
    return setmetatable(shown, metatable), metatable
end

local strict = {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}

local function check_writable(object)
    if contents[object] then error(READONLY, 0) end
end

-- Where a script is: for the errors of what it calls

local callable -- the script that runs now

-- script_place(level) -> what getinfo tells of the innermost function of a script from that level on; nil if there is none
local function script_place(level)
    local place
    for at = level + 1, level + LEVELS_MAX do
        place = getinfo(at, "Sl")
        if not place then break end
        if place.what ~= "C" and place.what ~= "tail" and place.source ~= INTERNAL then return place end
    end
    -- `return redis.call(...)` leaves no trace of who called, unless that is a C function. In a script of one line it was there.
    place = callable and getinfo(callable, "SL")
    local line = place and place.activelines and next(place.activelines) -- a function in C has none
    if line and not next(place.activelines, line) then
        place.currentline = line
        return place
    end
end

local function prefix(level)
    local place = script_place(level + 1)
    return place and place.short_src .. ":" .. place.currentline .. ": " or ""
end

-- raise(text): an error of a library, which names the script's line as one of Lua's own libraries does.
local function raise(text) error(prefix(2) .. text, 0) end

-- An error of Lua's own libraries names the line of ours that called them: the script's goes there.
local function relocated(problem, level)
    if type(problem) ~= "string" or sub(problem, 1, 6) ~= "redis:" then return problem end
    return (gsub(problem, "^redis:%d+: ", prefix(level + 1), 1))
end

-- The base library

local base = setmetatable({
    _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, rawequal = rawequal, select = select,
    tonumber = tonumber, tostring = tostring, type = type,
}, strict)
local globals, globals_metatable = protect(base)
base._G = globals

function base.setmetatable(object, metatable)
    if contents[object] then error(READONLY, 0) end
    return setmetatable(object, metatable)
end

function base.rawset(object, key, value)
    if contents[object] then error(READONLY, 0) end
    return rawset(object, key, value)
end

function base.rawget(object, key) return rawget(contents[object] or object, key) end

function base.next(object, key) return next(contents[object] or object, key) end

function base.pairs(object)
    if contents[object] then return base.next, object, nil end
    return pairs(object)
end

function base.ipairs(object)
    if contents[object] then return function() end, object, 0 end
    return ipairs(object)
end

-- Redis's pcall gives the text of an error that has one.
local function with_text(ok, first, ...)
    if ok then return ok, first, ... end
    first = relocated(first, 2)
    if type(first) == "table" and type(rawget(first, "err")) == "string" then return false, first.err end
    return ok, first, ...
end

function base.pcall(...) return with_text(pcall(...)) end

-- Lua calls the handler where the error happens. If that is in a hook, no hook is called in the handler: it might run for
-- ever. Here it is called after the error; a script, which has no debug library, can't tell.
local function handled(handler, ok, ...)
    if ok then return ok, ... end
    local done, value = pcall(handler, ...)
    if done then return false, value end
    return false, "error in error handling"
end

function base.xpcall(body, handler) return handled(handler, pcall(body)) end

-- Lua 5.1 takes the difference of any two numbers for one that fits in 32 bits, and writes past its stack (CVE-2025-46817).
function base.unpack(list, first, last)
    if not first and not last then return unpack(list) end
    local from, to = tonumber(first or 1), tonumber(last or type(list) == "table" and #list)
    if from and to and not (from > -INT_MAX and from < INT_MAX and to > -INT_MAX and to < INT_MAX and to - from < INT_MAX)
    then
        raise("too many results to unpack")
    end
    return unpack(list, first, last)
end

local varargs_problem = modules.varargs(string)

-- Text only: Lua believes what bytecode says, and that could reach anything.
function base.loadstring(text, name)
    if type(text) == "number" then text = tostring(text) end
    if type(text) ~= "string" then error("bad argument #1 to 'loadstring' (string expected)", 0) end
    if byte(text) == 27 then return nil, "bytecode is not supported" end
    if #text > SOURCE_MAX then return nil, "source of more than " .. SOURCE_MAX .. " bytes" end
    name = match(name or text, "^%Z*") -- Lua 5.1 keeps only what the caller holds, and of that only the part before a zero
    local chunk, problem = loadstring(text, name)
    problem = problem or varargs_problem(chunk, text)
    if problem then return nil, problem end
    return setfenv(chunk, globals)
end

function base.load(reader, name)
    local parts = {}
    while true do
        local part = reader()
        if part == nil or part == "" then break end
        if type(part) ~= "string" then return nil, "reader function must return a string" end
        parts[#parts + 1] = part
    end
    return base.loadstring(concat(parts), name or "=(load)")
end

-- Interruption: the host is asked now and then whether the script may go on

local is_running = false
local interruption -- the error that ends the script, once the host has said so

local on_stop = function() end

local function interrupt() error(interruption, 0) end

local function is_full()
    if gcinfo() <= memory_max_kb then return false end
    collectgarbage()
    return gcinfo() > memory_max_kb
end

-- Each line fails from now on: no pcall gets past that.
local function stop(problem)
    interruption = interruption or problem
    on_stop()
    sethook(interrupt, "l")
    interrupt()
end

-- Before Lua itself runs out of it, which it could not throw through Python's frames.
local function check_memory()
    if is_full() then stop(NO_MEMORY) end
end

local host_interrupt, unasked = host.interrupt, 0

local function ask_host()
    unasked = 0
    if interruption then stop() end
    check_memory()
    local reason = host_interrupt()
    if reason then stop({err = reason}) end
end

local function look()
    if not is_running then return end
    unasked = unasked + 1
    if unasked * gcinfo() > UNASKED_KB then ask_host() end
end

local calls = {} -- redis.call and redis.pcall, which are C functions in Redis, and where the data plane is compiled

-- A coroutine has a hook of its own. Lua refuses to make one of a C function, as `type` is.
local function new_coroutine(body)
    local created = coroutine.create(calls[body] and type or body)
    sethook(created, look, "", HOOK_INSTRUCTIONS)
    return created
end

-- No script can stop the collector, or slow it down, for those after it.
function base.collectgarbage(option, argument)
    if option == "count" then return collectgarbage("count") end
    if option ~= nil and option ~= "collect" and option ~= "step" then return 0 end
    ask_host()
    return collectgarbage(option, argument)
end

-- timed(function) -> the same, but the host is asked before it gets a long text or table
local function timed(member)
    return function(...)
        local first = ...
        local length_max = type(first) == "string" and LONG_TEXT or type(first) == "table" and LONG_TABLE
        if length_max and #first > length_max then ask_host() end
        return member(...)
    end
end

-- Before the host is called. It gets a copy of each text, and a script can give it one text many times.
local function check_call(...)
    if interruption then stop() end
    if gcinfo() <= COPIED_UNCHECKED_KB then return end
    check_memory()
    local values, size = {...}, 0
    for at = 1, select("#", ...) do
        if type(values[at]) == "string" then size = size + #values[at] end
    end
    if size > memory_max_kb * 1024 then stop(NO_MEMORY) end
end

local function received(...)
    local first, second = ...
    if first == nil and second == NO_MEMORY then stop(NO_MEMORY) end
    return ...
end

for name, member in pairs(host) do
    if name ~= "call" and name ~= "interrupt" then
        member = timed(member)
        host[name] = function(...)
            check_call(...)
            return received(member(...))
        end
    end
end

-- Lua would keep the hook of each coroutine that has ended.
local function left(thread, ...)
    if coroutine.status(thread) == "dead" then sethook(thread) end
    return ...
end

local function resume(thread, ...)
    if type(thread) ~= "thread" then return coroutine.resume(thread, ...) end
    return left(thread, coroutine.resume(thread, ...))
end

local function resumed(ok, ...)
    if not ok then error((...), 0) end
    return ...
end

base.coroutine = protect({
    create = new_coroutine, resume = resume, running = coroutine.running, status = coroutine.status,
    yield = coroutine.yield,
    wrap = function(body)
        local created = new_coroutine(body)
        return function(...) return resumed(resume(created, ...)) end
    end,
})

-- string, table and math, without what would run for long in C

local rep, insert, sort = string.rep, table.insert, table.sort

function string.rep(text, count)
    if type(text) == "number" then text = tostring(text) end
    local times = tonumber(count)
    if type(text) ~= "string" or not times then return rep(text, count) end
    local size = #text * times
    if size > memory_max_kb * 1024 then error(NO_MEMORY, 0) end
    if not (size > REP_PLAIN_MAX) then return rep(text, times) end
    -- Lua's own goes from character to character, for seconds.
    local half = string.rep(text, floor(times / 2))
    return floor(times) % 2 == 0 and half .. half or half .. half .. text
end

function table.insert(list, ...)
    check_writable(list)
    local position, value = ...
    position = select("#", ...) == 2 and type(list) == "table" and tonumber(position)
    if position and not (position >= 1 and position <= INT_MAX) then
        -- Lua moves all entries from there on, and those that aren't there as well.
        for at = #list, position, -1 do list[at + 1] = list[at] end
        list[position] = value
        return
    end
    return insert(list, ...)
end

-- A sort that takes long calls Lua, where there are hooks: some orders take it a square number of steps.
function table.sort(list, comes_before)
    check_writable(list)
    if type(list) == "table" and #list > SORT_PLAIN_MAX then
        local given = comes_before
        if given == nil then
            comes_before = function(one, other) return one < other end
        elseif type(given) == "function" and getinfo(given, "S").what == "C" then
            comes_before = function(one, other) return (given(one, other)) end
        end
    end
    return sort(list, comes_before)
end

table.concat = timed(table.concat)
local replies = modules.replies(string, host)
for _, name in ipairs({"lower", "reverse", "upper"}) do string[name] = timed(string[name]) end
for name, member in pairs(modules.patterns(string, raise)) do string[name] = member end
for _, name in ipairs({"find", "gsub", "match"}) do string[name] = timed(string[name]) end
for name, member in pairs(modules.random(host.seed(), raise)) do math[name] = member end
base.string, base.table, base.math, base.os = protect(string), protect(table), protect(math), protect({clock = os.clock})

local string_metatable = protect({__index = base.string})

function base.getmetatable(object)
    if type(object) == "string" then return string_metatable end
    return type(object) == "table" and getmetatable(object) or nil
end

-- The libraries that Redis adds

local null = newproxy(false)
local json = modules.json(string, null, raise)
base.cjson = protect(json.library)
base.cmsgpack = protect(modules.msgpack(string, host, raise))
base.struct = protect(modules.struct(host, raise))
base.bit = protect(modules.bit(host, raise))

-- redis.*

local script_resp = 2

local function failure(text) return {err = "ERR " .. text} end

local function fail(text) error(failure(text), 0) end

-- pack(...) -> the arguments as a RESP array, or nil and why they can't be a command
local function pack(...)
    local parts, count = {...}, select("#", ...)
    if count == 0 then return nil, "Please specify at least one argument for this redis lib call" end
    for at = 1, count do
        local value = parts[at]
        if type(value) == "number" then value = host.number_text(value) end
        if type(value) ~= "string" then return nil, "Lua redis lib command arguments must be strings or integers" end
        parts[at] = "$" .. #value .. "\r\n" .. value .. "\r\n"
    end
    return "*" .. count .. "\r\n" .. concat(parts)
end

local host_call, host_call_packed, decode = host.call, host.call_packed, replies.decode

-- ask(...) -> the host's answer to a command, and how to read it: nil, as it is; 1, an encoded reply; 2, an error; more,
-- none, for the script ends
local function ask(...)
    if interruption or gcinfo() > COPIED_UNCHECKED_KB then check_call(...) end
    local count = select("#", ...)
    if count <= ARGUMENTS_PLAIN_MAX and count > 0 then return host_call(...) end
    local request, problem = pack(...)
    if not request then return "ERR " .. problem, 2 end
    return host_call_packed(request)
end

local function give_up(kind)
    if kind == 3 then stop(NO_MEMORY) end
    ask_host()
end

-- read(what the host answered, how to read it, whether an error is only returned) -> the value
local function read(value, kind, is_caught)
    if kind == 1 then return decode(value) end
    if kind > 2 then give_up(kind) end
    local problem = {err = value, ignore_error_stats_update = true}
    return is_caught and problem or error(problem, 0)
end

local function call(...)
    local value, kind = ask(...)
    if not kind then return value end
    return read(value, kind)
end

local function pcall_(...)
    local value, kind = ask(...)
    if not kind then return value end
    return read(value, kind, true)
end

calls[call], calls[pcall_] = true, true

local redis = {
    call = call,
    pcall = pcall_,
    sha1hex = function(...)
        if select("#", ...) ~= 1 then fail("wrong number of arguments") end
        local text = ...
        return host.sha1hex((type(text) == "string" or type(text) == "number") and tostring(text) or "")
    end,
    error_reply = function(...)
        local text = ...
        if select("#", ...) ~= 1 or type(text) ~= "string" then return failure("wrong number or type of arguments") end
        text = gsub(gsub(text, "^%-", ""), "[\r\n]+$", "")
        return find(text, " ", 1, true) and {err = text} or failure(text)
    end,
    status_reply = function(...)
        local text = ...
        if select("#", ...) ~= 1 or type(text) ~= "string" then return failure("wrong number or type of arguments") end
        return {ok = text}
    end,
    setresp = function(...)
        if select("#", ...) ~= 1 then fail("redis.setresp() requires one argument.") end
        local version = tonumber((...))
        if version ~= 2 and version ~= 3 then fail("RESP version must be 2 or 3.") end
        script_resp = version
        host.setresp(version)
    end,
    set_repl = function(...)
        if select("#", ...) ~= 1 then fail("redis.set_repl() requires one argument.") end
        local flags = tonumber((...)) or 0
        if not (flags >= 0 and flags <= 3) then -- nor NaN
            fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
        end
        host.set_repl(flags)
    end,
    acl_check_cmd = function(...)
        local request, problem = pack(...)
        if not request then fail(problem) end
        local allowed = host.acl_check_cmd(request)
        if allowed == nil then fail("Invalid command passed to redis.acl_check_cmd()") end
        return allowed
    end,
    breakpoint = function() return false end,
    debug = function() end,
    replicate_commands = function() return true end,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}

-- What a library of functions finds as well while it is loaded.
local redis_loading = {
    log = function(...)
        local count, level = select("#", ...), tonumber((...))
        if count < 2 then fail("redis.log() requires two arguments or more.") end
        if not level then fail("First argument must be a number (log level).") end
        if not (level >= 0 and level <= 3) then fail("Invalid debug level.") end
        local parts = {}
        for at = 2, count do
            local part = (select(at, ...))
            if type(part) == "string" or type(part) == "number" then parts[#parts + 1] = tostring(part) end
        end
        host.log(level, concat(parts, " "))
    end,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REDIS_VERSION = host.version(), REDIS_VERSION_NUM = host.version_number(),
}
for name, member in pairs(redis_loading) do redis[name] = member end

-- The functions that the host holds, by their numbers.
local functions, last_number = setmetatable({}, {__mode = "v"}), 0

local function number_of(body)
    last_number = last_number + 1
    functions[last_number] = body
    return last_number
end

local register -- the host's function, while a library is loaded

redis_loading.register_function = modules.register(function(name, callback, description, flags)
    if not register then fail("redis.register_function can only be called on FUNCTION LOAD command") end
    check_memory()
    local problem = register(name, callback, number_of(callback), description, flags)
    if problem then error({err = problem}, 0) end
end, fail)
base.redis = protect(redis)
local base_loading = setmetatable({redis = protect(setmetatable(redis_loading, strict))}, strict)

-- Running

local failed_source, failed_line
local keys, arguments, client_resp

-- The handler of errors that end a script: where in it that happened.
local function locate(problem)
    problem = relocated(problem, 2)
    local place = script_place(2)
    if place then failed_source, failed_line = place.source, place.currentline end
    return problem
end

local function text_of(problem)
    if type(problem) ~= "table" then return "ERR " .. sub(tostring(problem), 1, ERROR_TEXT_MAX), false end
    local text = rawget(problem, "err")
    local counted = rawget(problem, "ignore_error_stats_update") == true
    return type(text) == "string" and sub(text, 1, ERROR_TEXT_MAX) or "ERR unknown error", counted
end

local RETURNED_ERROR = 2 -- counts like one that was thrown

local function run()
    is_running = true
    local value = callable(keys, arguments)
    local kind = type(value)
    if kind == "string" or kind == "number" then return value end
    if kind == "table" and type(rawget(value, "err")) == "string" then return value, RETURNED_ERROR end
    return replies.encode(value, client_resp, script_resp), true
end

-- What goes to the host: a string or number as it is; an encoded reply and true; or the four parts of an error.
local function ended(body)
    -- The hook that ends a script would end what comes after it as well, from the next line on: so it goes on this one.
    local ok, value, encoded = xpcall(body, locate) if interruption then sethook(look, "", HOOK_INSTRUCTIONS) end
    is_running, interruption, callable, keys, arguments = false, nil, nil, nil, nil
    if rawget(base, "KEYS") then base.KEYS, base.ARGV = false, false end
    json.reset()
    if ok and encoded ~= RETURNED_ERROR then
        if encoded then return value, true end
        return value
    end
    local text, counted = text_of(value)
    local source, line = failed_source and sub(failed_source, 1, ERROR_SOURCE_MAX) or false, failed_line or 0
    failed_source, failed_line = nil, nil
    return text, counted, source, line
end

local function split(count, ...)
    if count == 0 then return {}, {...} end
    if count == select("#", ...) then return {...}, {} end
    if count == 1 then return {(...)}, {select(2, ...)} end
    return {unpack({...}, 1, count)}, {select(count + 1, ...)}
end

local exports = {}

local function start(script, is_eval, resp, its_keys, its_arguments)
    callable, client_resp, script_resp = script, resp, 2
    keys, arguments = its_keys, its_arguments
    if is_eval then base.KEYS, base.ARGV = keys, arguments end
    return ended(run)
end

-- run(function, whether it finds KEYS and ARGV, the client's RESP version, number of keys, keys and arguments ...)
function exports.run(script, is_eval, resp, count, ...)
    return start(script, is_eval, resp, split(count, ...))
end

-- run_packed(function, is_eval, resp, number of keys, RESP array): for more arguments than Lua's stack takes.
function exports.run_packed(script, is_eval, resp, count, request)
    callable, client_resp, script_resp = script, resp, 2
    return ended(function()
        is_running, keys, arguments = true, {}, {}
        for at, text in ipairs(replies.decode(request)) do
            if at <= count then keys[at] = text else arguments[at - count] = text end
        end
        if is_eval then base.KEYS, base.ARGV = keys, arguments end
        return run()
    end)
end

-- compile(text, name) -> function and its number, or nil and what is wrong with it
function exports.compile(text, name)
    local compiled, problem = base.loadstring(text, name)
    if not compiled then return nil, problem end
    return compiled, number_of(compiled)
end

-- load(a library's function, register) -> nil, or why it can't be loaded. register(name, callback, its number, description or
-- false, flags) is called for each function.
function exports.load(library, to_register)
    callable, register, globals_metatable.__index = library, to_register, base_loading
    local text, is_failure = ended(function()
        is_running = true
        library()
    end)
    register, globals_metatable.__index = nil, base
    if is_failure ~= nil then return text end
end

-- What the compiled data plane does in their place; node/native/src/lua/lua.c.
local open = bridge and package.loadlib(bridge, "pyredis_lua_open")
if open then
    local stand_ins = {open(start, functions, call, pcall_, replies.encode, read, memory_max_kb)}
    if stand_ins[1] then
        redis.call, redis.pcall, replies.encode, on_stop, exports.interpreter = unpack(stand_ins)
    end
end

-- Lua's own globals are in nobody's reach, and what isn't there can't leak.
for name in pairs(_G) do _G[name] = nil end
sethook(look, "", HOOK_INSTRUCTIONS)
return exports
