-- Approximate limit on the bytes that one bounded call of `pages` moves.
local MOVED = 1048576

-- Passes a sorted set's due members to `move`, page by page. `move` must remove them, and may
-- return true to stop. The call is bounded by `batch` members and about `MOVED` bytes, unless
-- `batch` is -1. Members may be large, so a bounded call starts with a page of one and doubles it.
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
