-- math.random and math.randomseed with Redis's generator (drand48), which gives the same sequence on every platform.
-- https://pubs.opengroup.org/onlinepubs/9699919799/functions/drand48.html

local seed, raise = ...
local floor, select, tonumber = math.floor, select, tonumber

local LIMB = 65536
local STATE_LOW = 0x330E
local MULTIPLIER_LOW, MULTIPLIER_MIDDLE, MULTIPLIER_HIGH, INCREMENT = 0xE66D, 0xDEEC, 0x5, 0xB
local RANDOM_MAX = 2147483647

local low, middle, high -- the 48-bit state, 16 bits each

local function restart(value)
    value = value % (LIMB * LIMB)
    if value ~= value then value = 0 end -- NaN would stay in the state forever
    low, middle, high = STATE_LOW, value % LIMB, floor(value / LIMB)
end

local function next_bits()
    local first = MULTIPLIER_LOW * low + INCREMENT
    local second = MULTIPLIER_LOW * middle + MULTIPLIER_MIDDLE * low + floor(first / LIMB)
    local third = MULTIPLIER_LOW * high + MULTIPLIER_MIDDLE * middle + MULTIPLIER_HIGH * low + floor(second / LIMB)
    low, middle, high = first % LIMB, second % LIMB, third % LIMB
    return high * (LIMB / 2) + floor(middle / 2)
end

local function check_integer(value, position, name)
    value = tonumber(value)
    if not value then raise("bad argument #" .. position .. " to '" .. name .. "' (number expected)") end
    return value < 0 and -floor(-value) or floor(value)
end

restart(seed)

return {
    random = function(...)
        local count = select("#", ...)
        local fraction = next_bits() % RANDOM_MAX / RANDOM_MAX
        if count == 0 then return fraction end
        if count > 2 then raise("wrong number of arguments") end
        local first, last = 1, check_integer((...), 1, "random")
        if count == 2 then first, last = last, check_integer((select(2, ...)), 2, "random") end
        if first > last then raise("bad argument #" .. count .. " to 'random' (interval is empty)") end
        return floor(fraction * (last - first + 1)) + first
    end,
    randomseed = function(value) restart(check_integer(value, 1, "randomseed")) end,
}
