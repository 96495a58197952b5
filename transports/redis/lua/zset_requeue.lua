-- Requeues the zset layout's reserved messages whose lease never expires. Every consumer of the
-- queue must be stopped first. Contract: R16.
-- KEYS    1 ready list, 2 reserved zset, 3 list of wake-up tokens
-- ARGV    1 maximum number of members
-- Returns the number of members moved. If it equals the limit, there may be more.
-- Atomic  For each member separately.
local endless = redis.call('ZRANGEBYSCORE', KEYS[2], '+inf', '+inf', 'LIMIT', 0, ARGV[1])
-- A no-op write. A server that is out of memory refuses only a script's first write.
redis.pcall('ZREM', KEYS[2], '')
for _, member in ipairs(endless) do
  -- Push before removing, so that a refused command loses nothing.
  redis.call('RPUSH', KEYS[3], '1')
  redis.call('RPUSH', KEYS[1], member)
  redis.call('ZREM', KEYS[2], member)
end
return #endless
