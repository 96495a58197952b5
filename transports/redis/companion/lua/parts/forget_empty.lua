-- Removes the queues that have no timers left from the set of queues. Requires lines.lua.
for queue, line in pairs(lines) do
  if redis.call('EXISTS', line) == 0 then
    redis.call('SREM', queues, queue)
  end
end
