-- Removes or postpones timers, except those whose version has changed.
-- ARGV    after those of parts/lines.lua: the new due time or '' to remove, then for each timer its
--         id, the 1-based number of its queue, and its record's first line (queue and version)

--@include parts/lines.lua

local due = ARGV[first]
if due ~= '' then
  -- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
  -- So start with a write that changes nothing.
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
