return 1
return 3.99
return -3.99
return 1e15
return 1e100
return -1e100
return 0/0
return 1/0
return 'text'
return ''
return 'a\0b\r\nc'
return true
return false
return nil
return
return {}
return {1, 2, 3}
return {1, nil, 3}
return {1, 2.5, 'x', true, false, {4, {5}}}
return {ok = 'fine'}
return {ok = 'two\r\nlines'}
return {err = 'ERR bad'}
return {err = 'bad'}
return {err = 'MY code'}
return {err = 5}
return {ok = 5}
return {err = 'a', ok = 'b'}
return {1, {err = 'ERR inside'}, {ok = 'inside'}}
return {double = 3.5}
return {double = 1e300}
return {double = 0.1}
return {map = {a = 1}}
return {set = {a = true}}
return {big_number = '12345678901234567890'}
return {verbatim_string = {format = 'txt', string = 'hello'}}
return {x = 1, 7, 8}
return {[1] = 'a', [3] = 'c'}
return {[0] = 'zero', 'one'}
return function() end
return {function() end, 1}
return coroutine.create(function() end)
return setmetatable({}, {__index = function(_, i) if i < 4 then return i end end})
return redis.error_reply('my error')
return redis.error_reply('CODE my error')
return redis.error_reply('-CODE my error')
return redis.error_reply('single')
return redis.error_reply('')
return redis.error_reply('a\r\nb c')
return redis.error_reply('CODE \r\nmy error\n').err
return redis.error_reply('a\0b c').err
return redis.error_reply('\r\n').err
return redis.error_reply(string.rep('\n', 200000) .. 'x')
return cjson.decode('0.' .. string.rep('1', 200000)) < cjson.decode(string.rep('1', 200000))
return redis.error_reply(5)
return redis.error_reply()
return redis.status_reply('OK')
return redis.status_reply('a\r\nb')
return redis.status_reply(5)
return {KEYS[1], KEYS[2], KEYS[3], ARGV[1], ARGV[2], ARGV[3]}
return {#KEYS, #ARGV}
KEYS[1] = 'changed'; return KEYS
return tostring(KEYS) == tostring(KEYS)
redis.setresp(3); return true
redis.setresp(3); return false
redis.setresp(3); return nil
redis.setresp(3); return {true, false}
redis.setresp(3); return redis.call('hgetall', 'h')
redis.setresp(3); return redis.call('hgetall', 'h').map.f
redis.setresp(3); return redis.call('smembers', 'e')
redis.setresp(3); return redis.call('zscore', 'z', 'a')
redis.setresp(3); return redis.call('zscore', 'z', 'a').double
redis.setresp(3); return redis.call('get', 'none')
redis.setresp(3); return redis.call('get', 'none') == nil
redis.setresp(3); return redis.call('zrange', 'z', 0, -1, 'withscores')
redis.setresp(2); return redis.call('zrange', 'z', 0, -1, 'withscores')
redis.setresp(4)
redis.setresp()
redis.setresp('3'); return redis.call('hgetall', 'h').map.f
error({err=1})
error({err=1.5})
error({err=true})
error({err={}})
error({err=''})
error({err='one'})
error({err='-ERR one'})
error({})
return {err=1}
return {pcall(error, {err=1})}
return type(select(2, pcall(error, {err=1})))
return -(0/0)
return {0/0, -(0/0), 1/0, -1/0, 2^63, -2^63, 1e300}
return {{0/0}, true}
return {double=0/0}
return {double=-(0/0)}
return {map={a=0/0}}
return {tostring(0/0), tostring(-(0/0))}
return redis.call('echo', 0/0)
return redis.call('echo', -(0/0))
return 1/0
return 2^63
