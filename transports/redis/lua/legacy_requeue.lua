-- Requeues in-flight messages whose deadline never ends. Every consumer of the queue must be
-- stopped. Contract: R79.
-- KEYS    1 ready list, 2 processing list, 3 deadlines zset
-- ARGV    1 maximum number of members
-- Returns how many members had no deadline; one whose message is gone is counted and removed. When they
--         are as many as the limit there may be more.
-- Atomic  Each member in one step.
local endless = redis.call('ZRANGEBYSCORE', KEYS[3], '+inf', '+inf', 'LIMIT', 0, ARGV[1])

--@include parts/failed.lua
--@include parts/requeue.lua

-- After a write that changes nothing, a full server runs the others too.
redis.pcall('ZREM', KEYS[3], '')
for _, member in ipairs(endless) do
  requeue(KEYS[1], KEYS[2], string.sub(member, 34))
  redis.call('ZREM', KEYS[3], member)
end
return #endless
