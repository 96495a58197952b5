-- Removes a timer, unless a worker has claimed it.
-- ARGV    after the arguments of parts/lines.lua: the timer's id
-- Returns 1 if it was removed, else 0. If the key of the timer's queue is not in KEYS, it writes
--         nothing and returns { queue }, so that the caller can try again with that key.

--@include parts/lines.lua
--@include parts/queue_of.lua

local id = ARGV[first]
local record = redis.call('HGET', timers, id)
if not record or redis.call('SISMEMBER', claimed, id) == 1 then
  return 0
end
local own = queue_of(record)
if not lines[own] then
  return { own }
end
redis.call('HDEL', timers, id)
redis.call('ZREM', lines[own], id)
--@include parts/forget_empty.lua
return 1
