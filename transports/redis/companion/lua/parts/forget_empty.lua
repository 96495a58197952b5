-- Removes each queue in `lines` (see lines.lua) from the set of queues if it has no timers left.
for queue, line in pairs(lines) do
  if redis.call('EXISTS', line) == 0 then
    redis.call('SREM', queues, queue)
  end
end
