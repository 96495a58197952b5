-- Deletes the windows of shared rate limits that have ended.
-- KEYS    1 the sorted set of the windows' ends, then each window's hash
-- ARGV    the time at which `step.lua` listed the windows, then each window's name

for i = 2, #KEYS do
  -- A start may have renewed the window since it was listed.
  local ends = tonumber(redis.call('ZSCORE', KEYS[1], ARGV[i]))
  if ends and ends <= tonumber(ARGV[1]) then
    redis.call('ZREM', KEYS[1], ARGV[i])
    -- A worker of release 0.19.0 renews a window with an expiry, and leaves its score alone.
    if redis.call('PTTL', KEYS[i]) == -1 then redis.call('DEL', KEYS[i]) end
  end
end
return 0
