-- Adds to counters or removes them.
-- KEYS    the counter for each change
-- ARGV    the counters' TTL in ms, then for each change the amount to add, or '' to remove it
-- Returns the new values. A counter that drops to 0 or less is removed, and returned as 0.

-- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
-- So start with a write that needs none.
redis.pcall('PEXPIRE', KEYS[1], ARGV[1])
local values = {}
for i, key in ipairs(KEYS) do
  local by = ARGV[i + 1]
  values[i] = by == '' and 0 or math.max(0, redis.call('INCRBY', key, by))
  if values[i] == 0 then
    redis.call('DEL', key)
  else
    redis.call('PEXPIRE', key, ARGV[1])
  end
end
return values
