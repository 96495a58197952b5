-- Requeues reserved messages whose deadline never ends. Every consumer of the queue must be
-- stopped. Contract: R16.
-- KEYS    1 ready list, 2 reserved zset, 3 notify list
-- ARGV    1 maximum number of members
-- Returns how many members had no deadline; when they are as many as the limit there may be more.
-- Atomic  Each member in one step.
local endless = redis.call('ZRANGEBYSCORE', KEYS[2], '+inf', '+inf', 'LIMIT', 0, ARGV[1])
-- After a write that changes nothing, a full server runs the others too.
redis.pcall('ZREM', KEYS[2], '')
for _, member in ipairs(endless) do
  -- Push before removing, so that a refused command loses nothing.
  redis.call('RPUSH', KEYS[3], '1')
  redis.call('RPUSH', KEYS[1], member)
  redis.call('ZREM', KEYS[2], member)
end
return #endless
