-- Dead-letters a reserved message on the zset layout. Contract: R45, R46.
-- KEYS    1 reserved zset, 2 dead-letter list, 3 the dead-letter queue's list of wake-up tokens
-- ARGV    1 the reservation's member, 2 the dead-letter record
-- Returns 1, or 0 if the reservation is gone, in which case nothing is written.
-- Atomic  If the record cannot be written, the reservation is restored and the error is returned.
local deadline = redis.call('ZSCORE', KEYS[1], ARGV[1])
if not deadline then
  return 0
end

--@include parts/failed.lua

redis.call('ZREM', KEYS[1], ARGV[1])
local written = redis.pcall('RPUSH', KEYS[2], ARGV[2])
if failed(written) then
  redis.call('ZADD', KEYS[1], deadline, ARGV[1])
  return written
end
-- Failure is ignored, because without a wake-up token the next poll still finds the record.
redis.pcall('RPUSH', KEYS[3], '1')
return 1
