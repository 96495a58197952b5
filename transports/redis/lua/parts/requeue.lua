-- Moves the value `raw` from the processing list to the tail of the ready list, if it is there.
-- Returns how many values the search passed, so that the caller can limit its work. It pushes
-- before removing, so a refused command loses nothing.
-- needs: failed
local function requeue(ready, processing, raw)
  local at = redis.call('LPOS', processing, raw)
  if not at then
    return redis.call('LLEN', processing)
  end
  redis.call('RPUSH', ready, raw)
  local taken = redis.pcall('LREM', processing, 1, raw)
  if failed(taken) then
    redis.call('RPOP', ready)
    error(taken)
  end
  return at
end
