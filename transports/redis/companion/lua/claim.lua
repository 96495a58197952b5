-- Claims due timers, and sets their due time to the end of the lease.
-- ARGV    after the arguments of parts/lines.lua: now, lease end, max timers, max data bytes
-- Returns the earliest due time after the claim or '', then the id and record of each timer.

--@include parts/lines.lua

-- `left` and `room` are how many more timers, and how many more data bytes, may be claimed.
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
    -- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
    -- So start with a write that needs none, which lets a full server drain its timers.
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
      -- Count only the data, which follows the record's first line.
      room = room - #record + string.find(record, '\n', 1, true)
    else
      -- The id has no record, because the server has evicted the hash of timers.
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
