-- Approximate limit of the bytes in one bounded move.
local MOVED = 1048576

-- Passes the due members of a sorted set to `move`, page by page. `move` removes them, and returns
-- true to stop. The limit is `batch` members and about `MOVED` bytes; -1 means no limit. A bounded
-- move starts with one member, because members may be large.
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
