-- Pauses or resumes a queue.
-- KEYS    1 hash of pauses
-- ARGV    the queue, then the details of the pause. Without details, the queue is resumed.
-- Returns 1 if the queue was paused before, else 0.

-- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
-- So always delete first, which needs none.
local had = redis.call('HDEL', KEYS[1], ARGV[1])
if ARGV[2] then
  redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
end
return had
