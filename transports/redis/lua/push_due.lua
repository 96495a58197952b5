-- Appends the messages of due timers to the ready list of a server that is out of memory. The
-- timers may be stored on another server, in which case removing them frees no memory here. So the
-- messages are admitted only as fast as workers consume them.
-- KEYS    1 ready list, 2 list of wake-up tokens, if the layout has one
-- ARGV    the list elements, at most 1,000
-- Returns the length of the ready list.
-- Atomic  If the messages are refused, nothing has changed.

--@include parts/wake.lua

-- Once the ready list is this long, skip the no-op write, so that the server refuses the messages.
local BACKLOG = 1000

if redis.call('LLEN', KEYS[1]) < BACKLOG then
  -- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
  redis.pcall('LTRIM', KEYS[1], 0, -1)
end
local length = redis.call('RPUSH', KEYS[1], unpack(ARGV))
wake(KEYS[2], #ARGV)
return length
