-- Returns the workers' status rows that have not expired.
-- KEYS    1 hash of rows, 2 sorted set of their expiry times
-- ARGV    now

local reply = {}
for _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], '(' .. ARGV[1], '+inf')) do
  reply[#reply + 1] = redis.call('HGET', KEYS[1], id) or nil
end
return reply
