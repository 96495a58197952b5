-- Approximate limit on the bytes that one bounded call of `pages` moves.
local MOVED = 1048576

-- Passes the members of the sorted set `from` that are due by `now` to `move`, page by page. `move`
-- must remove them, and may return true to stop. Unless `batch` is -1, the call is bounded by
-- `batch` members and about `MOVED` bytes. Members may be large, so a bounded call starts with a
-- page of one member and doubles the size, up to 100.
local function pages(from, now, batch, move)
  local left = tonumber(batch)
  local bounded = left >= 0
  local size, bytes = bounded and 1 or 100, 0
  while left ~= 0 and bytes < MOVED do
    local due = redis.call('ZRANGEBYSCORE', from, '-inf', now, 'LIMIT', 0, size)
    local count = #due
    if count == 0 or move(due) or count < size then
      return
    end
    if bounded then
      for i = 1, count do
        bytes = bytes + #due[i]
      end
      left = left - count
      size = math.min(2 * size, left, 100)
    end
  end
end
