-- Requeues the legacy layout's in-flight messages whose lease never expires. Every consumer of the
-- queue must be stopped first. Contract: R79.
-- KEYS    1 ready list, 2 processing list, 3 deadlines zset, whose members are a 32-character
--         token, ':' and the stored value
-- ARGV    1 maximum number of members
-- Returns the number of members removed, including any whose message was already gone. If it
--         equals the limit, there may be more.
-- Atomic  For each member separately.
local endless = redis.call('ZRANGEBYSCORE', KEYS[3], '+inf', '+inf', 'LIMIT', 0, ARGV[1])

--@include parts/failed.lua
--@include parts/requeue.lua

-- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
redis.pcall('ZREM', KEYS[3], '')
for _, member in ipairs(endless) do
  requeue(KEYS[1], KEYS[2], string.sub(member, 34))
  redis.call('ZREM', KEYS[3], member)
end
return #endless
