-- Argument parsing for redis.register_function, in positional and named form.

local register, fail = ...
local error, lower, pairs, select, tostring, type = error, string.lower, pairs, select, tostring, type

local FLAGS_MAX_BYTES = 1000

local function is_text(value) return type(value) == "string" or type(value) == "number" end

local function flags_text(flags)
    local text = ""
    for at = 1, #flags do
        if not is_text(flags[at]) then fail("unknown flag given") end
        text = text .. tostring(flags[at]) .. ","
        if #text > FLAGS_MAX_BYTES then fail("unknown flag given") end
    end
    return text
end

local readers = {
    function_name = function(value)
        if not is_text(value) then fail("function_name argument given to redis.register_function must be a string") end
        return tostring(value)
    end,
    description = function(value)
        if not is_text(value) then fail("description argument given to redis.register_function must be a string") end
        return tostring(value)
    end,
    callback = function(value)
        if type(value) ~= "function" then
            fail("callback argument given to redis.register_function must be a function")
        end
        return value
    end,
    flags = function(value)
        if type(value) ~= "table" then
            fail("flags argument to redis.register_function must be a table representing function flags")
        end
        return flags_text(value)
    end,
}

local function named(arguments)
    if type(arguments) ~= "table" then
        fail("calling redis.register_function with a single argument is only applicable to Lua table "
            .. "(representing named arguments).")
    end
    local found = {}
    for name, value in pairs(arguments) do
        if not is_text(name) then fail("named argument key given to redis.register_function is not a string") end
        name = lower(name)
        if not readers[name] then fail("unknown argument given to redis.register_function") end
        found[name] = readers[name](value)
    end
    if not found.function_name then fail("redis.register_function must get a function name argument") end
    if not found.callback then fail("redis.register_function must get a callback argument") end
    return found
end

return function(...)
    local count = select("#", ...)
    if count < 1 or count > 2 then fail("wrong number of arguments to redis.register_function") end
    if count == 1 then
        local found = named((...))
        return register(found.function_name, found.callback, found.description or false, found.flags or "")
    end
    local name, callback = ...
    if not is_text(name) then fail("first argument to redis.register_function must be a string") end
    if type(callback) ~= "function" then fail("second argument to redis.register_function must be a function") end
    return register(tostring(name), callback, false, "")
end
