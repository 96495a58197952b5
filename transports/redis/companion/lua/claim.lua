-- Takes due timers, and moves them to the end of their lease.
-- ARGV    now, end of the lease, most timers, most bytes
-- Returns the earliest time that is left or '', then id and record of each timer.

--@include parts/lines.lua

local now, lease = ARGV[first], ARGV[first + 1]
local left, room = tonumber(ARGV[first + 2]), tonumber(ARGV[first + 3])
local reply = { '' }
for i = 4, #KEYS do
  local line = KEYS[i]
  -- Most queues have nothing due, and need only this command.
  local earliest = redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2]
  local is_due = earliest and tonumber(earliest) <= tonumber(now)
  local due = is_due and left > 0 and room > 0 and redis.call('ZRANGEBYSCORE', line, '-inf', now, 'LIMIT', 0, left) or {}
  if due[1] then
    -- After a write that needs no memory a full server runs the others too, so its timers can leave.
    redis.call('SREM', claimed, due[1])
  end
  for _, id in ipairs(due) do
    if room <= 0 then
      break
    end
    local record = redis.call('HGET', timers, id)
    if record then
      redis.call('SADD', claimed, id)
      redis.call('ZADD', line, lease, id)
      reply[#reply + 1] = id
      reply[#reply + 1] = record
      left = left - 1
      room = room - #record + string.find(record, '\n', 1, true)
    else
      -- The server has evicted the hash.
      redis.call('ZREM', line, id)
    end
  end
  if due[1] then
    earliest = redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2]
  end
  if earliest and (reply[1] == '' or tonumber(earliest) < tonumber(reply[1])) then
    reply[1] = earliest
  end
end
return reply
