-- Counts the timers of several queues.
-- KEYS    each queue's sorted set of timer ids
-- Returns for each queue the count, and the earliest due time or ''.

local reply = {}
for i, line in ipairs(KEYS) do
  local count = redis.call('ZCARD', line)
  reply[2 * i - 1] = count
  reply[2 * i] = count > 0 and redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2] or ''
end
return reply
