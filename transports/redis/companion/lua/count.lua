-- Counts the timers of queues.
-- KEYS    the sorted set of each
-- Returns for each the count, and the earliest time or ''.

local reply = {}
for i, line in ipairs(KEYS) do
  local count = redis.call('ZCARD', line)
  reply[2 * i - 1] = count
  reply[2 * i] = count > 0 and redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2] or ''
end
return reply
