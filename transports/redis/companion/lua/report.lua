-- Stores a worker's status (its row), and adds its message counts to the per-minute totals.
-- KEYS    1 hash of rows, 2 sorted set of their expiry times, 3 hash of pauses, then for each count
--         its queue's sorted set of minutes
-- ARGV    worker id, row, the row's expiry time or '' to remove it, now, the oldest minute to keep,
--         the keys' TTL in ms, then for each count: minute, handled, failed
-- Returns the paused queues.

local rows, ends = KEYS[1], KEYS[2]
local id, life = ARGV[1], ARGV[6]

-- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
-- So start with a write that needs none. Then workers still learn of pauses on a full server.
redis.call('ZREM', ends, id)
-- Also remove up to 100 expired rows.
for _, expired in ipairs(redis.call('ZRANGEBYSCORE', ends, '-inf', ARGV[4], 'LIMIT', 0, 100)) do
  redis.call('HDEL', rows, expired)
  redis.call('ZREM', ends, expired)
end
if ARGV[3] == '' then
  redis.call('HDEL', rows, id)
else
  redis.call('HSET', rows, id, ARGV[2])
  redis.call('ZADD', ends, ARGV[3], id)
  redis.call('PEXPIRE', rows, life)
  redis.call('PEXPIRE', ends, life)
end

-- Add each count to its minute's member, '<minute> <handled> <failed>'. `at` is its index in ARGV.
for i = 4, #KEYS do
  local minutes, at = KEYS[i], 3 * i - 5
  local minute = ARGV[at]
  local before = redis.call('ZRANGEBYSCORE', minutes, minute, minute)[1]
  local handled, failed = string.match(before or '0 0 0', ' (%d+) (%d+)$')
  redis.call('ZREMRANGEBYSCORE', minutes, minute, minute)
  redis.call('ZADD', minutes, minute, string.format('%s %.0f %.0f', minute, handled + ARGV[at + 1], failed + ARGV[at + 2]))
  redis.call('ZREMRANGEBYSCORE', minutes, '-inf', '(' .. ARGV[5])
  redis.call('PEXPIRE', minutes, life)
end
return redis.call('HKEYS', KEYS[3])
