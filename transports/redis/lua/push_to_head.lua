-- Puts messages at the head of the ready list, in their order.
-- KEYS    1 ready list, 2 list of wake-up tokens, if the layout has one
-- ARGV    the list elements, at most 1,000
-- Returns the length of the ready list.
-- Atomic  If the messages are refused, nothing has changed. Without LMOVE, they stay at the tail.

--@include parts/wake.lua

local length = redis.call('RPUSH', KEYS[1], unpack(ARGV))
for _ = 1, #ARGV do
  -- RPUSH followed by this rotation equals LPUSH, which the user's ACL may not allow.
  redis.pcall('LMOVE', KEYS[1], KEYS[1], 'RIGHT', 'LEFT')
end
wake(KEYS[2], #ARGV)
return length
