-- math.random and math.randomseed with Redis's generator (drand48), which gives the same sequence on every platform.
-- https://pubs.opengroup.org/onlinepubs/9699919799/functions/drand48.html

local seed, raise = ...
local floor, select, tonumber = math.floor, select, tonumber

local LIMB = 2 ^ 24
local STATE_LOW = 0x330E
local MULTIPLIER_LOW, MULTIPLIER_HIGH, INCREMENT = 0xECE66D, 0x5DE, 0xB
local RANDOM_MAX = 2147483647

local low, high -- the 48-bit state, 24 bits each

local function restart(value)
    value = value % 2 ^ 32
    if value ~= value then value = 0 end -- NaN would stay in the state forever
    low, high = value % 2 ^ 8 * 2 ^ 16 + STATE_LOW, floor(value / 2 ^ 8)
end

-- Advance the state and return its top 31 bits. Subtracting a remainder is much faster than calling floor.
local function next_bits()
    local first = MULTIPLIER_LOW * low + INCREMENT
    local rest = first % LIMB
    low, high = rest, (MULTIPLIER_LOW * high + MULTIPLIER_HIGH * low + (first - rest) / LIMB) % LIMB
    return high * 2 ^ 7 + (rest - rest % 2 ^ 17) / 2 ^ 17
end

local function check_integer(value, position, name)
    value = tonumber(value)
    if not value then raise("bad argument #" .. position .. " to '" .. name .. "' (number expected)") end
    return value % 1 == 0 and value or value < 0 and -floor(-value) or floor(value)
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
