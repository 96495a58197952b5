-- Requeues values that were left in the processing list by consumers that record no deadlines.
-- Every consumer of the queue must be stopped first.
-- KEYS    1 ready list, 2 processing list
-- ARGV    the values
-- Returns how many of the values were found and moved.
-- Atomic  For each value separately.

--@include parts/failed.lua
--@include parts/requeue.lua

local before = redis.call('LLEN', KEYS[2])
-- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
redis.pcall('LTRIM', KEYS[2], 0, -1)
for _, raw in ipairs(ARGV) do
  requeue(KEYS[1], KEYS[2], raw)
end
return before - redis.call('LLEN', KEYS[2])
