-- Removes messages from the ready list, and leaves the others in order.
-- KEYS    1 ready list, 2 notify list if the layout has one
-- ARGV    1 a value that no message has, then for each message its likely index and its value
-- Returns the index that each message had, or -1 when it is gone. After a few searches of the whole
--         list, or many walks into a long one, it answers for the first messages only, so that other
--         clients do not wait long.
-- Atomic  When a write fails, the list is as before and the error is returned.

--@include parts/failed.lua

local ready, mark = KEYS[1], ARGV[1]
local found, taken, count, shift, searches = {}, {}, 0, 0, 0
local low, high = math.huge, -1
-- Redis walks to an index from the nearer end.
local length, walked = redis.call('LLEN', ready), 0
for i = 2, #ARGV, 2 do
  local likely, value = tonumber(ARGV[i]), ARGV[i + 1]
  local index = likely + shift
  if index < 0 or taken[index] or redis.call('LINDEX', ready, index) ~= value then
    if searches == 4 then
      break
    end
    searches = searches + 1
    -- Workers have moved the list. Of equal values the nearest is taken.
    local expected = index
    index = -1
    for _, at in ipairs(redis.call('LPOS', ready, value, 'COUNT', 0)) do
      if not taken[at] and (index < 0 or math.abs(at - expected) < math.abs(index - expected)) then
        index = at
      end
    end
  end
  found[#found + 1] = index
  if index >= 0 then
    taken[index], count, shift = value, count + 1, index - likely
    low, high = math.min(low, index), math.max(high, index)
    walked = walked + math.min(index, length - index)
    if walked > 25000000 then
      break
    end
  end
end
if count == 0 then
  return found
end

-- It changes nothing. After this first write, a server whose memory is full allows LSET too.
redis.call('LTRIM', ready, 0, -1)
local fromHead = high < length - low
for index in pairs(taken) do
  redis.call('LSET', ready, index, mark)
end
local removed = redis.pcall('LREM', ready, fromHead and count or -count, mark)
if failed(removed) then
  for index, value in pairs(taken) do
    redis.call('LSET', ready, index, value)
  end
  return removed
end
if KEYS[2] then
  redis.pcall('LTRIM', KEYS[2], count, -1)
end
return found
