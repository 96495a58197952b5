-- Removes or postpones timers, except those whose version has changed.
-- ARGV    after those of parts/lines.lua:
--         - the new due time, or '' to remove
--         - a JSON array with [id, 1-based number of its queue, whether its message was sent] for
--           each timer
--         - the first line (queue and version) of each timer's record, one after another

--@include parts/lines.lua

local due = ARGV[first]
if due ~= '' then
  -- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
  -- So start with a write that changes nothing.
  redis.pcall('SREM', claimed, '')
end
local batch, index = cjson.decode(ARGV[first + 1]), 0
for head in string.gmatch(ARGV[first + 2], '[^\n]*\n') do
  index = index + 1
  local timer = batch[index]
  local id, line, was_sent = timer[1], KEYS[3 + timer[2]], timer[3]
  local record = redis.call('HGET', timers, id)
  if record and string.sub(record, 1, #head) == head then
    if due == '' then
      -- A timer is claimed before its message is sent. If a failover has lost the claim, it may
      -- have lost the message too, so the timer stays and is sent again.
      local was_claimed = redis.call('SREM', claimed, id) == 1
      if was_claimed or not was_sent then
        redis.call('HDEL', timers, id)
        redis.call('ZREM', line, id)
      end
    else
      redis.call('ZADD', line, due, id)
    end
  end
end
--@include parts/forget_empty.lua
return 1
