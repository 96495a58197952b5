-- Sets the count of crashes that a reservation gets when its lease runs out.
-- KEYS    1 zset of crashes
-- ARGV    1 the count, 2 the mark of the reservation
-- Returns 1 when the mark is new, else 0.
-- Atomic  One write.

-- After a write that changes nothing, a full server runs the others too.
redis.pcall('ZREM', KEYS[1], '')
return redis.call('ZADD', KEYS[1], ARGV[1], ARGV[2])
