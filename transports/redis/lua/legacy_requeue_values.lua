-- Requeues in-flight values of consumers that write no deadlines. Every consumer of the queue must
-- be stopped.
-- KEYS    1 ready list, 2 processing list
-- ARGV    the values
-- Returns how many were in flight.
-- Atomic  Each value in one step.

--@include parts/failed.lua
--@include parts/requeue.lua

local before = redis.call('LLEN', KEYS[2])
-- After a write that changes nothing, a full server runs the others too.
redis.pcall('LTRIM', KEYS[2], 0, -1)
for _, raw in ipairs(ARGV) do
  requeue(KEYS[1], KEYS[2], raw)
end
return before - redis.call('LLEN', KEYS[2])
