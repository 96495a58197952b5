-- Requeues values that were left in the processing list by consumers that record no deadlines.
-- Every consumer of the queue must be stopped first.
-- KEYS    1 ready list, 2 processing list
-- ARGV    the values
-- Returns how many of the values were found and moved.
-- Atomic  For each value separately.

--@include parts/failed.lua
--@include parts/requeue.lua

local before = redis.call('LLEN', KEYS[2])
-- A no-op write. A server that is out of memory refuses only a script's first write.
redis.pcall('LTRIM', KEYS[2], 0, -1)
for _, raw in ipairs(ARGV) do
  requeue(KEYS[1], KEYS[2], raw)
end
return before - redis.call('LLEN', KEYS[2])
