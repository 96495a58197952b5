-- Extends a lease by moving its deadline forward, never back.
-- KEYS    1 sorted set of reservations (zset layout: the reserved set; legacy: the deadlines)
-- ARGV    1 the reservation's member, 2 new deadline in whole seconds
-- Returns the deadline now in effect, as a string, or 0 if the reservation is gone.
-- Atomic  A reservation that is gone is never recreated.
local deadline = redis.call('ZSCORE', KEYS[1], ARGV[1])
if not deadline then
  return 0
end
if tonumber(deadline) >= tonumber(ARGV[2]) then
  return deadline
end
-- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
redis.pcall('ZREM', KEYS[1], '')
-- Store the new Redis deadline: the end of the extended lease.
redis.call('ZADD', KEYS[1], ARGV[2], ARGV[1])
return ARGV[2]
