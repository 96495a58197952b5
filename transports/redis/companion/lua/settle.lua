-- Removes timers or gives them a new time, but none that has another version.
-- ARGV    the new time or '', then for each timer: id, number of its queue, first line of its record

--@include parts/lines.lua

local due = ARGV[first]
if due ~= '' then
  -- After a write that changes nothing, a full server runs the others too.
  redis.pcall('SREM', claimed, '')
end
for at = first + 1, #ARGV, 3 do
  local id, line, head = ARGV[at], KEYS[3 + ARGV[at + 1]], ARGV[at + 2]
  local record = redis.call('HGET', timers, id)
  if record and string.sub(record, 1, #head) == head then
    if due == '' then
      redis.call('SREM', claimed, id)
      redis.call('HDEL', timers, id)
      redis.call('ZREM', line, id)
    else
      redis.call('ZADD', line, due, id)
    end
  end
end
--@include parts/forget_empty.lua
return 1
