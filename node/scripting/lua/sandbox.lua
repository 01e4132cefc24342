-- The sandbox: the environment that scripts see, and how they are run.
--
-- A script sees only what is listed here. It can never hold a Python object: only strings, numbers and booleans pass to
-- and from the host. Shared state is read-only, because each library is an empty proxy table in front of the real one.
-- Hooks are not called inside C functions, so any that could recurse deeply or take more than linear time is guarded or
-- rewritten in Lua. A script that exceeds the memory limit is stopped, and the host's copies of its strings count too.
--
-- This chunk runs once. Its arguments are the host's functions, the memory limit in KB, the other files of this folder,
-- and the path of the C extension or nil.

local host, memory_max_kb, modules, extension_path = ...

local _G, assert, collectgarbage, error, gcinfo, getmetatable, ipairs, load, next, newproxy, pairs, pcall, rawequal =
    _G, assert, collectgarbage, error, gcinfo, getmetatable, ipairs, load, next, newproxy, pairs, pcall, rawequal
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
local POLL_THRESHOLD_KB = 20000 -- poll the host when hooks x heap KB exceeds this: a large heap slows instructions
local UNMEASURED_KB = math.min(memory_max_kb, 8192)
local LONG_STRING, LONG_TABLE, LONG_DOCUMENT = 1000000, 10000, 32768
local SHORT_LIST = 100 -- sorting it takes about as many steps as there are between two hooks
local SHIFT_WORK_MAX = 1e8 -- a list's length times the heap's KB: filling a hole can rehash the whole table
local BUILTIN_SORT_MAX, BUILTIN_SORT_STRING_MAX = 2000, 1000
local ERROR_TEXT_MAX, ERROR_SOURCE_MAX, LOG_TEXT_MAX = 1000000, 1000, 65536
local LEVELS_MAX = 5000 -- getinfo takes time proportional to the level
local INT_MAX = 2147483647
local SOURCE_MAX, SOURCE_PIECE = 4194304, 4096
local BUILTIN_REP_MAX = 4096
local DIRECT_ARGUMENTS_MAX = 100

-- Protected tables

local real_tables = setmetatable({}, {__mode = "k"}) -- maps each proxy to its real table

-- Return a read-only proxy for a table, and the proxy's metatable.
local function protect(real)
    local proxy = {}
    local metatable = {
        __index = real,
        __newindex = function() error(READONLY, 2) end,
        __metatable = proxy, -- so that getmetatable also returns a read-only table
    }
    real_tables[proxy] = real
    return setmetatable(proxy, metatable), metatable
end

local strict = {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}

local function check_writable(object)
    if real_tables[object] then error(READONLY, 0) end
end

-- Source locations for error messages

local callable -- the running script

-- Return getinfo's result for the innermost script function at or beyond `level`, or nil.
local function script_location(level)
    local location
    for at = level + 1, level + LEVELS_MAX do
        location = getinfo(at, "Sl")
        if not location then break end
        if location.what ~= "C" and location.what ~= "tail" and location.source ~= INTERNAL then return location end
    end
    -- A tail call to a Lua function leaves no caller frame. In a one-line script the location is still known.
    location = callable and getinfo(callable, "SL")
    local line = location and location.activelines and next(location.activelines) -- nil for a C function
    if line and not next(location.activelines, line) then
        location.currentline = line
        return location
    end
end

local function prefix(level)
    local location = script_location(level + 1)
    return location and location.short_src .. ":" .. location.currentline .. ": " or ""
end

-- Raise an error prefixed with the script's location, as Lua's built-in libraries do.
local function raise(text) error(prefix(2) .. text, 0) end

-- Errors from built-in libraries point at our wrapper. Replace that location with the script's.
local function relocate(problem, level)
    if type(problem) ~= "string" or sub(problem, 1, 6) ~= "redis:" then return problem end
    return (gsub(problem, "^redis:%d+: ", prefix(level + 1), 1))
end

-- Interruption: the host is polled to see whether the script may continue

local is_running = false
local interruption -- the error that is stopping the script

local on_stop = function() end

local function interrupt() error(interruption, 0) end

-- Raise an error on every line from now on, so that pcall cannot swallow it.
local function stop(problem)
    interruption = interruption or problem
    on_stop()
    sethook(interrupt, "l")
    interrupt()
end

-- Stop unless `size` more bytes fit. This comes before Lua itself runs out of memory, because that error cannot unwind
-- through Python's frames.
local function check_memory(size)
    if interruption then stop() end
    local heap_max_kb = memory_max_kb - size / 1024
    if gcinfo() <= heap_max_kb then return end
    collectgarbage()
    if gcinfo() > heap_max_kb then stop(NO_MEMORY) end
end

local host_interrupt, hooks_since_poll = host.interrupt, 0

local function poll_host()
    check_memory(0)
    local reason = host_interrupt()
    if reason then stop({err = reason}) end
    hooks_since_poll = 0 -- only now, because a poll fails if the stack is full
end

-- Whatever catches errors calls this too. Otherwise a script could loop where the stack is too full for Lua to call a
-- hook, and catch that error each time.
local function count_hook()
    if not is_running then return end
    hooks_since_poll = hooks_since_poll + 1
    if interruption or hooks_since_poll * gcinfo() > POLL_THRESHOLD_KB then poll_host() end
end

-- Poll the host before a C function processes a long string or table.
local function poll_if_long(value)
    local length_max = type(value) == "string" and LONG_STRING or type(value) == "table" and LONG_TABLE
    if length_max and #value > length_max then poll_host() end
end

-- Wrap a callback, which may be a C function, so that hooks run while another C function calls it in a loop.
local function with_hooks(callback)
    if type(callback) ~= "function" then return callback end
    return function(...) return (callback(...)) end
end

-- Calls to the host

-- Return the total length of the strings, and whether all other values are numbers. The host copies each string, and a
-- script can pass the same string many times.
local function measure(...)
    local values, size, are_scalars = {...}, 0, true
    for at = 1, select("#", ...) do
        local kind = type(values[at])
        if kind == "string" then size = size + #values[at] elseif kind ~= "number" then are_scalars = false end
    end
    return size, are_scalars
end

local function check_result(...)
    local first, second = ...
    if first == nil and second == NO_MEMORY then stop(NO_MEMORY) end
    return ...
end

-- Wrap a function of the host, which gets a copy of its arguments and may build as much again.
local function with_memory_check(member)
    return function(...)
        if interruption or (2 * select("#", ...) + 1) * gcinfo() > UNMEASURED_KB then -- no string exceeds the heap
            local size = measure(...)
            if size > LONG_STRING then poll_host() end
            check_memory(2 * size)
        end
        return check_result(member(...))
    end
end

for name, member in pairs(host) do
    if name ~= "call" then host[name] = with_memory_check(member) end
end

-- Stop unless the caller may get a reply of `size` bytes, and `copies` of that reply fit.
local function check_reply(size, copies)
    if not host.admit_reply(size) then stop("the reply exceeds client-output-buffer-limit") end
    check_memory(copies * size)
end

-- The base library

local base = setmetatable({
    _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, rawequal = rawequal, select = select,
    tonumber = tonumber, tostring = tostring, type = type,
}, strict)
local globals, globals_metatable = protect(base)
base._G = globals

function base.setmetatable(object, metatable)
    if real_tables[object] then error(READONLY, 0) end
    return setmetatable(object, metatable)
end

function base.rawset(object, key, value)
    if real_tables[object] then error(READONLY, 0) end
    return rawset(object, key, value)
end

function base.rawget(object, key) return rawget(real_tables[object] or object, key) end

function base.next(object, key) return next(real_tables[object] or object, key) end

function base.pairs(object)
    if real_tables[object] then return base.next, object, nil end
    return pairs(object)
end

function base.ipairs(object)
    if real_tables[object] then return function() end, object, 0 end
    return ipairs(object)
end

-- Return the `err` of a raised table if that is a string or a number.
local function find_message(problem)
    local message = type(problem) == "table" and rawget(problem, "err")
    return (type(message) == "string" or type(message) == "number") and message
end

-- As in Redis, pcall returns the message of an error table.
local function unwrap_error(ok, first, ...)
    if ok then return ok, first, ... end
    count_hook()
    first = relocate(first, 2)
    return ok, find_message(first) or first, ...
end

function base.pcall(...) return unwrap_error(pcall(...)) end

-- Lua calls an error handler at the point of the error. Inside a hook, the handler would run without hooks and could
-- loop forever, so it is called after unwinding. Scripts have no debug library and cannot tell the difference.
local function apply_handler(handler, ok, ...)
    if ok then return ok, ... end
    local done, value = pcall(handler, ...)
    count_hook()
    if done then return false, value end
    return false, "error in error handling"
end

function base.xpcall(body, handler) return apply_handler(handler, pcall(body)) end

-- Lua 5.1 assumes that last - first fits in 32 bits, and can overflow its stack (CVE-2025-46817).
function base.unpack(list, first, last)
    if not first and not last then return unpack(list) end
    local from, to = tonumber(first or 1), tonumber(last or type(list) == "table" and #list)
    if from and to and not (from > -INT_MAX and from < INT_MAX and to > -INT_MAX and to < INT_MAX and to - from < INT_MAX)
    then
        raise("too many results to unpack")
    end
    return unpack(list, first, last)
end

local check_varargs = modules.varargs(string)

-- Compile in pieces, between which the host can interrupt. A long chain of `elseif` takes quadratic time, for example.
local function compile(text, name)
    local read = 0
    return load(function()
        if read > 0 and read < #text then
            if is_running then poll_host() elseif host_interrupt() then error("compiling takes too long", 0) end
        end
        read = read + SOURCE_PIECE
        return sub(text, read - SOURCE_PIECE + 1, read)
    end, name)
end

-- Accept source only. Lua does not verify bytecode, so bytecode could escape the sandbox.
function base.loadstring(text, name)
    if type(text) == "number" then text = tostring(text) end
    if type(text) ~= "string" then error("bad argument #1 to 'loadstring' (string expected)", 0) end
    if byte(text) == 27 then return nil, "bytecode is not supported" end
    if #text > SOURCE_MAX then return nil, "source of more than " .. SOURCE_MAX .. " bytes" end
    name = match(name or text, "^%Z*") -- Lua 5.1 anchors only the caller's string, and reads it up to the first NUL
    local chunk, problem = compile(text, name)
    count_hook()
    problem = problem or check_varargs(chunk, text)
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

-- Scripts may not stop or tune the collector, which would affect later scripts.
function base.collectgarbage(option, argument)
    if option == "count" then return collectgarbage("count") end
    if option ~= nil and option ~= "collect" and option ~= "step" then return 0 end
    poll_host()
    return collectgarbage(option, argument)
end

-- Coroutines

local calls = {} -- redis.call and redis.pcall, which must behave like the C functions they are in Redis

-- Passing `type` reproduces Lua's error for a C function.
local function new_coroutine(body) return coroutine.create(calls[body] and type or body) end

-- Lua would keep the hook of an abandoned coroutine forever.
local function release_hook(thread, ...)
    sethook(thread)
    if interruption then stop() end
    return ...
end

-- A coroutine has its own hook, which a short one never reaches. Polling first also ensures that there is memory for the
-- arguments: Lua exits the process if it cannot grow the stack of a coroutine that is not running yet.
local function resume(thread, ...)
    count_hook()
    if type(thread) ~= "thread" or coroutine.status(thread) ~= "suspended" then return coroutine.resume(thread) end
    sethook(thread, count_hook, "", HOOK_INSTRUCTIONS)
    return release_hook(thread, coroutine.resume(thread, ...))
end

local function unwrap_resume(ok, ...)
    if not ok then error((...), 0) end
    return ...
end

base.coroutine = protect({
    create = new_coroutine, resume = resume, running = coroutine.running, status = coroutine.status,
    yield = coroutine.yield,
    wrap = function(body)
        local created = new_coroutine(body)
        return function(...) return unwrap_resume(resume(created, ...)) end
    end,
})

-- string, table and math

-- Return a new library with these members of a built-in one, which need no guard.
local function allow(library, names)
    local allowed = {}
    for name in string.gmatch(names, "%S+") do allowed[name] = library[name] end
    return allowed
end

local strings = allow(string, "byte char dump format len sub")
local tables = allow(table, "getn maxn setn")
local maths = allow(math, "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min "
    .. "mod modf pi pow rad sin sinh sqrt tan tanh")

for name, member in pairs(modules.patterns(string, raise, with_hooks, poll_host)) do strings[name] = member end
strings.gfind = strings.gmatch
for name, member in pairs(modules.random(host.seed(), raise)) do maths[name] = member end

-- An argument error names the variable or field through which the C function was called.
function strings.lower(...) poll_if_long(...) return string.lower(...) end
function strings.reverse(...) poll_if_long(...) return string.reverse(...) end
function strings.upper(...) poll_if_long(...) return string.upper(...) end
function tables.concat(...) poll_if_long(...) return concat(...) end

local rep, foreach, foreachi, insert, remove, sort =
    string.rep, table.foreach, table.foreachi, table.insert, table.remove, table.sort

function strings.rep(text, count)
    if type(text) == "number" then text = tostring(text) end
    local times = tonumber(count)
    if type(text) ~= "string" or not times then return rep(text, count) end
    if text == "" or not (times >= 1) then return "" end -- Lua's version would truncate the count to 32 bits
    local size = #text * times
    if size > memory_max_kb * 1024 then error(NO_MEMORY, 0) end
    if size <= BUILTIN_REP_MAX or times < 2 then return rep(text, times) end
    -- Lua's version copies one character at a time, which can take seconds.
    local half = strings.rep(text, floor(times / 2))
    return floor(times) % 2 == 0 and half .. half or half .. half .. text
end

function tables.foreach(list, callback) return foreach(list, with_hooks(callback)) end

function tables.foreachi(list, callback) return foreachi(list, with_hooks(callback)) end

-- Move the items from `first` to `last` one place against the direction `step`. This is in Lua because of the holes: a
-- table with 30 items can have a length of half a billion.
local function shift(list, first, last, step)
    if getmetatable(list) == nil then
        for at = first, last, step do list[at - step] = list[at] end
    else
        for at = first, last, step do rawset(list, at - step, rawget(list, at)) end
    end
end

-- Convert a position as Lua's C functions do, but without wrapping around. Return nil if it is not a number.
local function to_position(value)
    value = tonumber(value)
    return value and (value >= 0 and floor(value) or -floor(-value))
end

function tables.insert(list, ...)
    check_writable(list)
    local position, value = ...
    position = select("#", ...) == 2 and type(list) == "table" and to_position(position)
    local is_quick = not position or position <= INT_MAX and (#list - position) * gcinfo() <= SHIFT_WORK_MAX
    if is_quick then return insert(list, ...) end
    shift(list, #list, position, -1)
    rawset(list, position, value)
end

function tables.remove(list, position)
    local first = position and type(list) == "table" and #list * gcinfo() > SHIFT_WORK_MAX and to_position(position)
    if not first then return remove(list, position) end
    if not (first >= 1 and first <= #list) then return end
    local value = rawget(list, first)
    shift(list, first + 1, #list + 1, 1)
    return value
end

local function is_less(one, other) return one < other end

local function is_long_string_less(one, other)
    count_hook()
    return one < other
end

-- Return the comparator for a list that has none, or nil if Lua's own is quick. The first item decides the type, because
-- comparing it with another type is an error.
local function default_comparator(list)
    local kind = type(rawget(list, 1))
    for at = 1, kind == "string" and #list or 0 do
        local value = rawget(list, at)
        if type(value) == "string" and #value > BUILTIN_SORT_STRING_MAX then return is_long_string_less end
    end
    if #list > BUILTIN_SORT_MAX or (kind ~= "string" and kind ~= "number") then return is_less end
end

-- Sort large lists with a Lua comparator, so that hooks run. Some inputs take quadratic time.
function tables.sort(list, comes_before)
    check_writable(list)
    if type(list) == "table" and #list > SHORT_LIST then
        if comes_before == nil then
            comes_before = default_comparator(list)
        elseif type(comes_before) == "function" and getinfo(comes_before, "S").what == "C" then
            comes_before = with_hooks(comes_before)
        end
    end
    return sort(list, comes_before)
end

base.string, base.table, base.math, base.os = protect(strings), protect(tables), protect(maths), protect(allow(os, "clock"))
getmetatable("").__index = strings

local string_metatable = protect({__index = base.string})

function base.getmetatable(object)
    if type(object) == "string" then return string_metatable end
    return type(object) == "table" and getmetatable(object) or nil
end

-- The libraries that Redis adds

local null = newproxy(false)
-- The C extension replaces these with fast paths, which return nil for input that they leave to Lua.
local function decline() end
local codecs = {encode_json = decline, decode_json = decline, pack = decline, unpack = decline}
local json = modules.json(strings, null, raise, codecs, protect, debug.getmetatable)
base.cjson = protect(json.library)
base.cmsgpack = protect(modules.msgpack(strings, host, raise, codecs))
base.struct = protect(modules.struct(host, raise))
local bit = modules.bit(host, raise)
base.bit = protect(bit)

-- redis.*

local replies = modules.replies(string, host, check_reply)
local script_resp = 2

local function failure(text) return {err = "ERR " .. text} end

local function fail(text) error(failure(text), 0) end

-- Return an error message unless the arguments are a valid command.
local function check_command(...)
    if select("#", ...) == 0 then return "Please specify at least one argument for this redis lib call" end
    local size, are_scalars = measure(...)
    if not are_scalars then return "Lua redis lib command arguments must be strings or integers" end
    check_memory(size)
end

-- Encode a valid command as a RESP array.
local function pack(...)
    local parts = {...}
    for at, value in ipairs(parts) do
        if type(value) == "number" then value = host.format_number(value) end
        parts[at] = "$" .. #value .. "\r\n" .. value .. "\r\n"
    end
    return "*" .. #parts .. "\r\n" .. concat(parts)
end

local host_call, host_call_packed, decode = host.call, host.call_packed, replies.decode

-- Run a command. Return the result and its kind (see CallResult in engine.py): nil for a value, 1 for an encoded reply,
-- 2 for an error, and higher if the script must stop.
local function run_command(...)
    local problem = check_command(...)
    if problem then return "ERR " .. problem, 2 end
    if select("#", ...) <= DIRECT_ARGUMENTS_MAX then return host_call(...) end
    return host_call_packed(pack(...))
end

local function abort(kind)
    if kind == 3 then stop(NO_MEMORY) end
    poll_host()
end

-- Convert the result of a command. An error is returned if `is_caught`, and raised otherwise.
local function read(value, kind, is_caught)
    if not kind then return value end
    if kind == 1 then return decode(value) end
    if kind > 2 then abort(kind) end
    local problem = {err = value, ignore_error_stats_update = true}
    return is_caught and problem or error(problem, 0)
end

local function call(...)
    local value, kind = run_command(...)
    return read(value, kind)
end

local function pcall_(...)
    local value, kind = run_command(...)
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
        text = match(text, "^%-?(%Z*)")
        local space = find(text, " ", 1, true) or 0
        local start = find(text, "[^\r\n]", space + 1)
        local message = start and match(text, "^.*[^\r\n]", start) or ""
        return space > 0 and {err = sub(text, 1, space) .. message} or failure(message)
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
        if not (flags >= 0 and flags <= 3) then -- also rejects NaN
            fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
        end
        if flags >= 1 and flags < 2 then
            fail("REPL_AOF is not supported, because replicas and the AOF receive the same writes. Use REPL_ALL.")
        end
        if not host.set_repl(flags) then
            fail("REPL_NONE is not supported while a module with in-place commands is loaded. Use REPL_ALL.")
        end
    end,
    acl_check_cmd = function(...)
        local problem = check_command(...)
        if problem then fail(problem) end
        local allowed = host.acl_check_cmd(pack(...))
        if allowed == nil then fail("Invalid command passed to redis.acl_check_cmd()") end
        return allowed
    end,
    breakpoint = function() return false end,
    debug = function() end,
    replicate_commands = function() return true end,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}

-- The part of `redis` that is also available while a library loads.
local redis_loading = {
    log = function(...)
        local count, level = select("#", ...), tonumber((...))
        if count < 2 then fail("redis.log() requires two arguments or more.") end
        if not level then fail("First argument must be a number (log level).") end
        if not (level >= 0 and level <= 3) then fail("Invalid debug level.") end
        check_memory((measure(...)))
        local values, parts = {...}, {}
        for at = 2, count do
            if type(values[at]) == "string" or type(values[at]) == "number" then parts[#parts + 1] = values[at] end
        end
        host.log(level, sub(concat(parts, " "), 1, LOG_TEXT_MAX))
    end,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REDIS_VERSION = host.version(), REDIS_VERSION_NUM = host.version_number(),
}
for name, member in pairs(redis_loading) do redis[name] = member end

-- The functions that the host holds, by number.
local functions, last_number = setmetatable({}, {__mode = "v"}), 0

local function number_of(body)
    last_number = last_number + 1
    functions[last_number] = body
    return last_number
end

local register -- the host's callback while a library loads

redis_loading.register_function = modules.register(function(name, callback, description, flags)
    if not register then fail("redis.register_function can only be called on FUNCTION LOAD command") end
    local problem = register(name, callback, number_of(callback), description, flags)
    if problem then error({err = problem}, 0) end
end, fail)
base.redis = protect(redis)
local base_loading = setmetatable({redis = protect(setmetatable(redis_loading, strict))}, strict)

-- Running

local failed_source, failed_line
local keys, arguments, client_resp

-- The error handler of a script. It records where the error happened.
local function locate(problem)
    problem = relocate(problem, 2)
    local location = script_location(2)
    if location then failed_source, failed_line = location.source, location.currentline end
    return problem
end

local function error_message(problem)
    if type(problem) ~= "table" then return "ERR " .. sub(tostring(problem), 1, ERROR_TEXT_MAX), false end
    local counted = rawget(problem, "ignore_error_stats_update") == true
    return sub(find_message(problem) or "ERR unknown error", 1, ERROR_TEXT_MAX), counted
end

local RETURNED_ERROR = 2 -- a returned error table is treated like a raised one

local function run()
    is_running = true
    local value = callable(keys, arguments)
    local kind = type(value)
    if kind == "string" and #value > replies.UNCHECKED_BYTES then check_reply(#value, 1) end
    if kind == "string" or kind == "number" then return value end
    if kind == "table" and type(rawget(value, "err")) == "string" then return value, RETURNED_ERROR end
    return replies.encode(value, client_resp, script_resp), true
end

-- A hook can still stop the script after its last instruction, so this function needs protection too.
local function run_to_end(body)
    local ok, value, encoded = xpcall(body, locate)
    is_running = false
    return ok, value, encoded
end

-- Run `body` and clean up. Return a string or number, or an encoded reply and true, or the four fields of a
-- failure (`Outcome` in engine.py).
local function run_protected(body)
    local count = HOOK_INSTRUCTIONS
    -- The hook that stops a script fires on the next line, so it must be replaced on this same line.
    local done, ok, value, encoded = pcall(run_to_end, body) if interruption then sethook(count_hook, "", count) end
    if not done then ok, value = false, ok end
    is_running, interruption, callable, keys, arguments = false, nil, nil, nil, nil
    if rawget(base, "KEYS") then base.KEYS, base.ARGV = false, false end
    json.reset()
    if ok and encoded ~= RETURNED_ERROR then
        if encoded then return value, true end
        return value
    end
    local text, counted = error_message(value)
    local source, line = failed_source and sub(failed_source, 1, ERROR_SOURCE_MAX) or false, failed_line or 0
    failed_source, failed_line = nil, nil
    return text, counted, source, line
end

local exports = {}

function exports.run(script, is_eval, resp, new_keys, new_arguments)
    callable, client_resp, script_resp = script, resp, 2
    keys, arguments = new_keys, new_arguments
    if is_eval then base.KEYS, base.ARGV = keys, arguments end
    return run_protected(run)
end

-- Return the compiled function and its number, or nil and an error message.
function exports.compile(text, name)
    local compiled, problem = base.loadstring(text, name)
    if not compiled then return nil, problem end
    return compiled, number_of(compiled)
end

-- Run a library, and return nil or an error message. For each function, to_register is called with its name, callback,
-- number, description (or false) and flags.
function exports.load(library, to_register)
    local function run_library()
        is_running = true
        library()
    end
    callable, register, globals_metatable.__index = library, with_memory_check(to_register), base_loading
    local ok, text, is_failure = pcall(run_protected, run_library) -- building the error message needs memory too
    register, globals_metatable.__index = nil, base
    if not ok or is_failure ~= nil then return text end
end

-- Install the C extension's fast paths (node/native/src/lua/lua.c).
local open = extension_path and package.loadlib(extension_path, "pyredis_lua_open")
if open then
    local overrides = {open(exports.run, functions, call, pcall_, replies.encode, read, memory_max_kb, bit)}
    if overrides[1] then
        redis.call, redis.pcall, replies.encode, on_stop, exports.interpreter = unpack(overrides, 1, 5)
        for at, name in ipairs({"encode_json", "decode_json", "pack", "unpack"}) do
            local codec, is_encoder = overrides[5 + at], at % 2 == 1
            codecs[name] = function(input)
                local output = codec(input, null)
                if output and #(is_encoder and output or input) > LONG_DOCUMENT then poll_host() end
                return output
            end
        end
    end
end

-- Scripts cannot reach the real globals. Clear them anyway, as defense in depth.
for name in pairs(_G) do _G[name] = nil end
sethook(count_hook, "", HOOK_INSTRUCTIONS)
return exports
