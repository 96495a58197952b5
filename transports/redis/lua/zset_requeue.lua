-- Requeues the zset layout's reserved messages whose lease never expires. Every consumer of the
-- queue must be stopped first. Contract: R16.
-- KEYS    1 ready list, 2 reserved zset, 3 list of wake-up tokens
-- ARGV    1 maximum number of members
-- Returns the number of members moved. If it equals the limit, there may be more.
-- Atomic  For each member separately.
local endless = redis.call('ZRANGEBYSCORE', KEYS[2], '+inf', '+inf', 'LIMIT', 0, ARGV[1])
-- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
redis.pcall('ZREM', KEYS[2], '')
for _, member in ipairs(endless) do
  -- Push before removing, so that a refused command loses nothing.
  redis.call('RPUSH', KEYS[3], '1')
  redis.call('RPUSH', KEYS[1], member)
  redis.call('ZREM', KEYS[2], member)
end
return #endless
