-- Counts the entries of several lists and sorted sets at a single point in time.
-- KEYS    any lists and sorted sets; a missing key counts as 0
-- Returns one count per key.
-- Atomic  Reads only.
local counts = {}
for i, key in ipairs(KEYS) do
  local kind = redis.call('TYPE', key).ok
  counts[i] = kind == 'none' and 0 or redis.call(kind == 'zset' and 'ZCARD' or 'LLEN', key)
end
return counts
