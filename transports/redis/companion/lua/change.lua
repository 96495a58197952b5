-- Changes counters.
-- KEYS    the counter of each change
-- ARGV    life of a counter, then for each change the number to add, or '' to remove the counter
-- Returns the new values.

-- After a write that needs no memory a full server runs the others too.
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
