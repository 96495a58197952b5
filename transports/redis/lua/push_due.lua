-- Appends the messages of due timers to the ready list of a full server. The companion may be on another
-- server, where their removal frees no memory of this one. So they enter only as fast as workers take them.
-- KEYS    1 ready list, 2 notify list if the layout has one
-- ARGV    elements, at most 1,000
-- Returns the length of the ready list.
-- Atomic  When the messages are refused, nothing has changed.

-- The length of the ready list from which a full server refuses them.
local BACKLOG = 1000

if redis.call('LLEN', KEYS[1]) < BACKLOG then
  -- After a write that changes nothing, a full server runs the others too.
  redis.pcall('LTRIM', KEYS[1], 0, -1)
end
local length = redis.call('RPUSH', KEYS[1], unpack(ARGV))
if KEYS[2] then
  local tokens = {}
  for i = 1, #ARGV do
    tokens[i] = '1'
  end
  -- A token is only a hint: without it the next poll finds the message.
  redis.pcall('RPUSH', KEYS[2], unpack(tokens))
end
return length
