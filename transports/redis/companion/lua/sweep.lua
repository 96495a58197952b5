-- Takes rate limit windows off the list of release 0.20.0, which stores them without an expiry.
-- KEYS    1 the sorted set of the windows' ends, then the hash of each window that must expire
-- ARGV    the names of those windows in the same order, then the names of the permanent windows
-- Returns the number of names that it removed.

for i = 2, #KEYS do
  local ends = redis.call('ZSCORE', KEYS[1], ARGV[i - 1])
  -- If the window has an expiry, a later step has renewed it, and its listed end is outdated.
  if ends and redis.call('PTTL', KEYS[i]) == -1 then
    redis.call('PEXPIREAT', KEYS[i], string.format('%.0f', tonumber(ends)))
  end
end
return redis.call('ZREM', KEYS[1], unpack(ARGV))
