-- Dead-letters a reserved message on the legacy layout. Contract: R75, R76.
-- KEYS    1 processing list, 2 deadlines zset, 3 dead-letter list
-- ARGV    1 the reservation's member: a 32-character token, ':' and, from byte 34, the stored value
--         2 the dead-letter record
-- Returns 1, or 0 if the reservation is gone, in which case nothing is written.
-- Atomic  If the record cannot be written, the reservation is restored and the error is returned.
local deadline = redis.call('ZSCORE', KEYS[2], ARGV[1])
if not deadline then
  return 0
end

--@include parts/failed.lua

-- Remove first: an out-of-memory server accepts that, and after it the other writes too.
redis.call('ZREM', KEYS[2], ARGV[1])
local moved = redis.pcall('RPUSH', KEYS[3], ARGV[2])
if not failed(moved) then
  moved = redis.pcall('LREM', KEYS[1], -1, string.sub(ARGV[1], 34))
  if failed(moved) then
    redis.call('RPOP', KEYS[3])
  end
end
if failed(moved) then
  redis.call('ZADD', KEYS[2], deadline, ARGV[1])
  return moved
end
return 1
