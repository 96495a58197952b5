-- Moves a sorted set's due members to the ready list, with one wake-up token each. Contract: R12.
-- To keep the server responsive, it moves at most `batch` members and about a megabyte, unless
-- `batch` is -1. Each page moves entirely or not at all. The optional `moved(member, value)` is
-- called with each member and the value that was requeued for it, which here are the same.
-- needs: ready, notify, failed, pages
local function migrate(from, now, batch, moved)
  -- Usually nothing is due, and ZCOUNT is the cheapest check.
  if redis.call('ZCOUNT', from, '-inf', now) == 0 then
    return
  end
  pages(from, now, batch, function(due)
    local count = #due
    -- Redis does not roll a script back, so writes that may be refused come before the removal.
    -- Extra tokens are harmless.
    local tokens = {}
    for i = 1, count do
      tokens[i] = '1'
    end
    redis.call('RPUSH', notify, unpack(tokens))
    redis.call('RPUSH', ready, unpack(due))
    local removed = redis.pcall('ZREMRANGEBYRANK', from, 0, count - 1)
    if failed(removed) then
      redis.call('LTRIM', ready, 0, -count - 1)
      error(removed)
    end
    for i = 1, moved and count or 0 do
      moved(due[i], due[i])
    end
  end)
end
