return _VERSION
return type(_G)
return _G._G == _G
return math.floor(3.7)
return math.huge
return {math.max(1, 5, 3), math.min(4, 2), math.abs(-4), math.fmod(7, 3), math.ceil(1.2), math.sqrt(16)}
return tostring(math.pi)
return string.format('%5.2f|%d|%s|%q|%x|%05d|%-5s|', 3.14159, 42, 'hi', 'a"b\n', 255, 42, 'ab')
return string.format('%s', true)
return string.format('%d', 'x')
return string.format('%y', 1)
return string.format('%s')
return string.format('%5.1s|', 'abc')
return string.format('%c%c', 72, 105)
return string.format('%g %e %i %u %o %X', 0.1, 12345.678, 7, 8, 9, 255)
return ('abc'):upper() .. ('ABC'):lower()
return ('abc'):rep(3)
return ('abc'):reverse()
return {('abc'):byte(1, -1)}
return string.char(97, 98, 99)
return ('hello'):sub(2, -2)
return ('hello'):len()
return #'a\0b'
return {('hello world'):find('o w')}
return {('hello world'):find('o', 6)}
return {('hello world'):find('l+')}
return {('hello world'):find('(l)(.)')}
return {('hello'):find('')}
return {('hello'):find('', 10)}
return {('a.b'):find('.', 1, true)}
return {('a+b'):find('+', 1, true)}
return ('key=value'):match('(%w+)=(%w+)')
return {('key=value'):match('(%w+)=(%w+)')}
return {('hello'):match('()ll()')}
return ('  trim  '):match('^%s*(.-)%s*$')
return {('f(a(b)c)d'):match('%b()')}
return ('THE (quick) fox'):find('%((%a+)%)')
return {('hello world'):gsub('o', '0')}
return {('hello world'):gsub('o', '0', 1)}
return {('hello world'):gsub('(%w+)', '<%1>')}
return {('hello world'):gsub('%w+', '%0 %0', 1)}
return {('$name is'):gsub('%$(%w+)', {name = 'Bob'})}
return {('abc'):gsub('%w', function(c) return c:byte() .. ',' end)}
return {('abc'):gsub('', '-')}
return {('abc'):gsub('b', '%%')}
return {('abc'):gsub('b', '%2')}
return {('abc'):gsub('(b', 'x')}
return {('abc'):gsub('[b', 'x')}
return {('abc'):gsub('%', 'x')}
return {('abc'):gsub('b', {})}
return {('abc'):gsub('b', function() return {} end)}
return {('hello'):match('.-(l+)(.*)')}
return {('x^2'):match('x^2')}
return {('aXb'):match('%u')}
return {('THE END'):match('%f[%a]%a+')}
return {('a-b'):match('a%-b')}
return {('a]b'):match('[]]')}
return {('a^b'):match('[%^]')}
return {('a-z'):match('[a%-z]+')}
return {('12ab'):match('[^%d]+')}
return {('aaa'):match('a-b')}
return {('aaab'):match('a-b')}
return {('abab'):match('(ab)%1')}
return {('ab'):match('(a)%2')}
local t = {} for w in ('one two three'):gmatch('%a+') do t[#t + 1] = w end return t
local t = {} for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do t[#t + 1] = k .. v end return t
local t = {} for p in ('abc'):gmatch('()') do t[#t + 1] = p end return t
local t = {3, 1, 2} table.sort(t) return t
local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t
local t = {1, 'a'} table.sort(t) return t
local t = {1, 2, 3} table.insert(t, 4) table.insert(t, 1, 0) return t
local t = {1, 2, 3} return {table.remove(t), table.remove(t, 1), #t}
return table.concat({1, 2, 3}, ', ')
return table.concat({1, {}, 3}, ', ')
return table.concat({1, 2, 3}, '-', 2, 3)
return table.getn({1, 2, 3})
return table.maxn({1, 2, [9] = 1})
table.foreach({1, 2}, function() end) return 1
return {unpack({1, 2, 3})}
return {unpack({1, 2, 3}, 2)}
return select('#', 1, nil, nil)
return select(2, 'a', 'b', 'c')
return {select(-1, 'a', 'b')}
return select(0)
return tonumber('0x10')
return tonumber('10', 2)
return tonumber('z', 36)
return tonumber(' 12 ')
return tonumber('1e3')
return tonumber('abc') == nil
return tonumber('')== nil
return tostring(nil)
return tostring(1e15)
return tostring(1e16)
return tostring(0.1)
return tostring(-0.0)
return tostring(12345678901234567890)
return 10 / 3
return 7 % -3
return 2 ^ 10
return 10 == '10'
return 'a' < 'b'
return 1 < '2'
return 'a' .. 1 .. 2.5
return not nil
return {pcall(function() error('x', 2) end)}
return {xpcall(function() error('x') end, function(e) return 'handled ' .. e end)}
return loadstring('return 1 + 1')()
return {loadstring('return +')}
return load(function() return nil end) ~= nil
return next({}) == nil
return rawequal('a', 'a')
return rawget({a = 1}, 'a')
return rawset({}, 'a', 1).a
local s = 0 for i = 1, 10 do s = s + i end return s
local s = 0 for i = 10, 1, -3 do s = s + i end return s
local s = 0 for _, v in ipairs({1, 2, nil, 4}) do s = s + v end return s
local n = 0 for _ in pairs({a = 1, b = 2, 3}) do n = n + 1 end return n
local i = 0 while true do i = i + 1 if i > 5 then break end end return i
local i = 0 repeat i = i + 1 until i >= 3 return i
local t = setmetatable({}, {__add = function() return 'added' end}) return t + 1
local t = setmetatable({}, {__call = function(_, x) return x * 2 end}) return t(21)
local t = setmetatable({}, {__tostring = function() return 'shown' end}) return tostring(t)
return getmetatable('').__index == string
return getmetatable({}) == nil
local c = coroutine.wrap(function(a) local b = coroutine.yield(a + 1) return b * 2 end) return {c(1), c(10)}
local c = coroutine.create(function() error('in it') end) return {coroutine.resume(c)}
local c = coroutine.create(function() end) coroutine.resume(c) return {coroutine.status(c), coroutine.resume(c)}
return coroutine.running() == nil
return coroutine.yield(1)
local function f(...) return select('#', ...), ... end return {f(1, nil, 3)}
return arg == nil
math.randomseed(42) return {math.random(100), math.random(100), math.random(5, 9)}
math.randomseed(1) return tostring(math.random())
local t = {} for i = -20, 20 do math.randomseed(i * 99999989) for j = 1, 50 do t[#t + 1] = math.random(2e9) end end return t
return math.random(0)
return math.random(5, 1)
return os.clock() >= 0
return type(os.time)
return type(io)
return type(print)
return type(require)
return type(dofile)
return type(loadfile)
return type(debug)
return type(package)
return type(getfenv)
return type(newproxy)
return collectgarbage('count') > 0
return collectgarbage()
return type(gcinfo())
return string.dump(function() end) ~= nil
string.x = 1
redis.x = 1
_G.x = 1
KEYS = nil return KEYS
rawset(_G, 'x', 1)
setmetatable(_G, {})
getmetatable(_G).__index = nil
return =
return 1 2
x x x
local x = 'unfinished
return [[long]] .. [==[brackets]==]
--[[ comment ]] return 1 -- end
if true then return 'early' end return 'late'
goto x
return 0x7fffffff
return 1//2
return {1, 2, 3,}
return ('x'):rep(-1)
return ('x'):rep(0)
return math.pow(2, 3)
return math.ldexp(1, 4)
return {math.frexp(8)}
return {math.modf(3.5)}
return math.log10(1000)
return math.deg(math.pi)
