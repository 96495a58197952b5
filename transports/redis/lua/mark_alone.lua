-- Records the crash count that a message gets if its current lease expires. A worker calls this
-- before it runs a suspected message alone, because after a crash it can write nothing.
-- KEYS    1 zset of crash counts (see parts/crashes.lua)
-- ARGV    1 the count, 2 the reservation's mark (the SHA-1 of its member)
-- Returns 1 if the mark is new, otherwise 0.
-- Atomic  One write.

-- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
redis.pcall('ZREM', KEYS[1], '')
return redis.call('ZADD', KEYS[1], ARGV[1], ARGV[2])
