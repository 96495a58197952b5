-- Returns the server's time in Unix milliseconds.
-- KEYS    1 a key that may have an expiry. If it does, then on Redis 7 and later its expiry time
--         minus its TTL gives the current time, even if the Redis user may not run TIME.

local ends = redis.pcall('PEXPIRETIME', KEYS[1])
if type(ends) == 'number' and ends > 0 then
  return ends - redis.call('PTTL', KEYS[1])
end
local time = redis.call('TIME')
return time[1] * 1000 + math.floor(time[2] / 1000)
