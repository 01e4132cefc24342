return cjson.encode({1, 2, 3})
return cjson.encode({})
return cjson.encode({a = 1})
return cjson.encode('text')
return cjson.encode('a"b\\c/d\n\t\r\b\f\0\127')
return cjson.encode('é')
return cjson.encode(1)
return cjson.encode(1.5)
return cjson.encode(0.1)
return cjson.encode(1/3)
return cjson.encode(1e15)
return cjson.encode(1e14)
return cjson.encode(1e100)
return cjson.encode(123456789012345)
return cjson.encode(-0.0)
return cjson.encode(1/0)
return cjson.encode(0/0)
return cjson.encode(true)
return cjson.encode(nil)
return cjson.encode(cjson.null)
return cjson.encode({cjson.null, 1})
return cjson.encode({1, nil, 3})
return cjson.encode({[1] = 1, [3] = 3})
return cjson.encode({[1] = 1, [100] = 3})
return cjson.encode({[5] = 1})
return cjson.encode({[20] = 1})
return cjson.encode({[1.5] = 1})
return cjson.encode({[0] = 1})
return cjson.encode({[-1] = 1})
return cjson.encode({[true] = 1})
return cjson.encode({1, a = 2})
return cjson.encode({{}, {{}}})
return cjson.encode(function() end)
return cjson.encode({f = function() end})
return cjson.encode()
return cjson.encode(1, 2)
local t = {} for _ = 1, 999 do t = {t} end return #cjson.encode(t)
local t = {} for _ = 1, 1000 do t = {t} end return #cjson.encode(t)
local t = {} t.t = t return cjson.encode(t)
return cjson.decode('[1, 2, 3]')
return cjson.decode('[]')
return cjson.decode('{}')
return cjson.decode('{"a": 1}').a
return cjson.decode('"text"')
return cjson.decode('"a\\u0041\\n\\/\\\\\\""')
return cjson.decode('"\\u00e9\\u20ac\\ud83d\\ude00"')
return cjson.decode('"\\ud83d"')
return cjson.decode('"\\x"')
return cjson.decode('1')
return cjson.decode('1.5') * 2
return cjson.decode('-1e3')
return cjson.decode('0x10')
return cjson.decode('01')
return cjson.decode('NaN') ~= 0
return cjson.decode('Infinity')
return cjson.decode('-')
return cjson.decode('+1')
return cjson.decode('true')
return cjson.decode('null') == cjson.null
return cjson.decode('[null]')[1] == cjson.null
return type(cjson.null)
return cjson.decode('')
return cjson.decode(' ')
return cjson.decode('[')
return cjson.decode('[1,')
return cjson.decode('[1,]')
return cjson.decode('[1 2]')
return cjson.decode('{"a"}')
return cjson.decode('{"a" 1}')
return cjson.decode('{a: 1}')
return cjson.decode('{"a": 1,}')
return cjson.decode('{"a": 1} x')
return cjson.decode('nul')
return cjson.decode('"open')
return cjson.decode('"tab\there"')
return cjson.decode('[1, 2] ')
return cjson.decode('\t[1]')
return cjson.decode(5)
return cjson.decode({})
return cjson.decode()
return cjson.decode('a\0b')
return cjson.decode(('['):rep(1000) .. (']'):rep(1000)) ~= nil
return cjson.decode(('['):rep(1001) .. (']'):rep(1001)) ~= nil
return cjson.decode('12345678901234567890') == 12345678901234567890
return cjson.encode(cjson.decode('{"a":[1,{"b":null}]}'))
return cjson.encode_keep_buffer()
return cjson.encode_max_depth()
return cjson.encode_max_depth(2) and cjson.encode({{{}}})
return cjson.decode_max_depth()
return cjson.encode_number_precision()
return cjson.encode_number_precision(3) and cjson.encode(1/3)
return cjson.encode_number_precision(17) and cjson.encode(0.1)
return cjson.encode_number_precision(15)
return cjson.encode_number_precision(99)
return {cjson.encode_sparse_array()}
return {cjson.encode_sparse_array(true)} and cjson.encode({[1] = 1, [100] = 3})
return cjson.encode_invalid_numbers()
return cjson.encode_invalid_numbers(true) and cjson.encode(1/0)
return cjson.encode_invalid_numbers(false)
return cjson.decode_invalid_numbers()
return cjson._NAME
return cjson._VERSION
return type(cjson.new)
cjson.encode = nil
return cmsgpack.pack(1)
return cmsgpack.pack(127, 128, 255, 256, 65535, 65536, 4294967295, 4294967296)
return cmsgpack.pack(-1, -32, -33, -128, -129, -32768, -32769, -2147483648, -2147483649)
return cmsgpack.pack(1.5, 0.1, 1e300, 1/0)
return cmsgpack.pack('', 'a', ('x'):rep(31), ('x'):rep(32))
return #cmsgpack.pack(('x'):rep(255)) + #cmsgpack.pack(('x'):rep(256)) + #cmsgpack.pack(('x'):rep(65536))
return cmsgpack.pack(nil, true, false)
return cmsgpack.pack({1, 2, 3})
return cmsgpack.pack({a = 1})
return cmsgpack.pack({})
return cmsgpack.pack({1, nil, 3})
return cmsgpack.pack({[1] = 1, [3] = 3})
return cmsgpack.pack({{}, {{}}})
return cmsgpack.pack()
return cmsgpack.pack(function() end)
return cmsgpack.unpack('\1')
return {cmsgpack.unpack('\1\2\3')}
return {cmsgpack.unpack(cmsgpack.pack(1, 'a', {2, 3}, false))}
return cmsgpack.unpack(cmsgpack.pack(1.5)) * 2
return cmsgpack.unpack(cmsgpack.pack(-5))
return cmsgpack.unpack('\203\63\248\0\0\0\0\0\0') * 2
return cmsgpack.unpack('\202\63\192\0\0') * 2
return cmsgpack.unpack('\207\255\255\255\255\255\255\255\255')
return cmsgpack.unpack('\211\255\255\255\255\255\255\255\255')
return cmsgpack.unpack('\196\2ab')
return cmsgpack.unpack('\193')
return cmsgpack.unpack('\217')
return cmsgpack.unpack('\165ab')
return cmsgpack.unpack('')
return cmsgpack.unpack(5)
return cmsgpack.unpack({})
return cmsgpack.unpack('\129\1\2')[1]
return {cmsgpack.unpack_one('\1\2\3')}
return {cmsgpack.unpack_one('\1\2\3', 1)}
return {cmsgpack.unpack_one('\1\2\3', 2)}
return {cmsgpack.unpack_one('\1\2\3', 9)}
return {cmsgpack.unpack_one('\1\2\3', -1)}
return {cmsgpack.unpack_limit('\1\2\3', 2)}
return {cmsgpack.unpack_limit('\1\2\3', 2, 1)}
return {cmsgpack.unpack_limit('\1\2\3', 0)}
return {cmsgpack.unpack_limit('\1\2\3', -1)}
local t = {} for _ = 1, 15 do t = {t} end return #cmsgpack.pack(t)
local t = {} t[1] = t return #cmsgpack.pack(t)
return {cmsgpack._NAME, cmsgpack._VERSION}
return struct.pack('>I2', 258)
return struct.pack('<I2', 258)
return struct.pack('bBhHlLi4I8', 1, 2, 3, 4, 5, 6, 7, 8)
return struct.pack('>f', 1.5)
return struct.pack('>d', 1.5)
return struct.pack('s', 'abc')
return struct.pack('c2', 'abc')
return struct.pack('c0', 'abc')
return struct.pack('c5', 'abc')
return struct.pack('Bc0', 3, 'abc')
return struct.pack('x')
return struct.pack('!8bi8', 1, 2)
return struct.pack('=I4', 1)
return struct.pack('z', 1)
return struct.pack('I33', 1)
return struct.pack('I4')
return struct.pack('I4', 'x')
return struct.pack('I4', '7')
return struct.pack('>I4', -1)
return struct.pack('>i8', 1e18)
return {struct.unpack('>I2', '\1\2')}
return {struct.unpack('>I2I2', '\1\2\3\4')}
return {struct.unpack('>I2', '\1')}
return {struct.unpack('>I2', '\1\2\3\4', 3)}
return {struct.unpack('>I2', '\1\2\3\4', 0)}
return {struct.unpack('s', 'abc\0def')}
return {struct.unpack('s', 'abc')}
return {struct.unpack('c2', 'abc')}
return {struct.unpack('Bc0', '\3abcdef')}
return {struct.unpack('c0', 'abc')}
return {struct.unpack('>i4', '\255\255\255\255')}
return {struct.unpack('>i8', '\255\255\255\255\255\255\255\255')}
return {struct.unpack('d', struct.pack('d', 2.5))}
return {struct.unpack('>I4x', '\0\0\0\1\0')}
local s, t = ('\3ab\200' .. ('x'):rep(299) .. '\0'):rep(20), {} for at = 1, 5000, 37 do t[#t + 1] = {struct.unpack('!8 b i4 s B c0 h', s, at)} end return t
return {struct.unpack('s', ('x'):rep(5000), 2)}
return {struct.unpack('h', ('x'):rep(5000), 4999.5)}
return {struct.unpack('h', ('x'):rep(5000), 5000)}
local t = {} for n = 0, 7 do for at = 1, 9 do t[#t + 1] = struct.size('!8 c' .. at .. 'I' .. n) end end return t
return struct.size('>I4I8b')
return struct.size('!8bi8')
return struct.size('s')
return struct.size('c0')
return struct.size('c10')
return struct.size('iiiiiiiiiiii')
return bit.band(0xff, 0x0f)
return bit.bor(1, 2, 4)
return bit.bxor(5, 1)
return bit.bnot(0)
return bit.lshift(1, 4)
return bit.lshift(1, 31)
return bit.lshift(1, 32)
return bit.rshift(-1, 28)
return bit.arshift(-16, 2)
return bit.rol(0x12345678, 8)
return bit.ror(0x12345678, 8)
return bit.bswap(0x12345678)
return bit.tohex(255)
return bit.tohex(255, 4)
return bit.tohex(-1, -4)
return bit.tohex(255, 0)
return bit.tobit(0xffffffff)
return bit.tobit(2^40 + 5)
return bit.tobit(1.5)
return bit.tobit(2.5)
return bit.tobit('7')
return bit.tobit('x')
return bit.tobit()
return bit.band()
return {bit.tobit(2166136261 * 16777619), bit.tobit(-2^52 - 3), bit.tobit(2^53 + 6), bit.tobit(1e300)}
return {bit.lshift(1)}
return {bit.bnot(1, 'x'), bit.rol(1, -1, {})}
return tostring(cjson.decode_array_with_array_mt())
return cjson.decode_array_with_array_mt(1)
local json = cjson.new(); json.decode_array_with_array_mt(true); return json.encode(json.decode('[[],{},[1,[]],{"a":[]}]'))
local json = cjson.new(); json.decode_array_with_array_mt(true); return cjson.encode(json.decode('[[],{},[1]]'))
local json = cjson.new(); json.decode_array_with_array_mt(true); return getmetatable(json.decode('[]')).__is_cjson_array
local json = cjson.new(); json.decode_array_with_array_mt(true); getmetatable(json.decode('[]')).x = 1
local json = cjson.new(); json.decode_array_with_array_mt(true); local t = json.decode('[1]'); t.x = 1; return cjson.encode(t)
local json = cjson.new(); json.decode_array_with_array_mt(true); return cjson.encode(setmetatable(json.decode('[]'), nil))
cjson.decode_array_with_array_mt(true); local t = cjson.decode('{"a":[]}'); cjson.decode_array_with_array_mt(false); return {cjson.encode(t), cjson.encode(cjson.decode('[]'))}
return cjson.encode(setmetatable({a = 1}, {__is_cjson_array = true}))
return cjson.encode(setmetatable({a = 1}, {__is_cjson_array = false}))
return cjson.encode(setmetatable({}, {__is_cjson_array = 1, __metatable = 1}))
return cjson.encode(setmetatable({}, setmetatable({}, {__index = {__is_cjson_array = true}})))
return bit.band(1, 'x', {})
return bit.bor('x', 1, {})
return bit.bxor(1, nil, 2, false, 3)
return bit.lshift('x', {})
return bit.rol()
return bit.tohex('x', {})
return bit.tohex(1, nil)
