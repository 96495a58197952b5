-- Removes given messages from the ready list, keeping the others in order. Redis cannot remove by
-- index, so the script overwrites each message with a marker, then removes all markers with LREM.
-- KEYS    1 ready list, 2 list of wake-up tokens, if the layout has one
-- ARGV    1 the marker, which must differ from every message
--         2… for each message, its likely index and its value
-- Returns each message's former index, or -1 if it was gone. To avoid blocking other clients, the
--         script stops after a few searches of the whole list, or many lookups deep in a long
--         list. The reply then covers only the first messages.
-- Atomic  If a write fails, the list is restored and the error is returned.

--@include parts/failed.lua

local ready, mark = KEYS[1], ARGV[1]
-- `found` is the reply. `taken` maps each index to remove to its value, and has `count` entries.
local found, taken, count, shift, searches = {}, {}, 0, 0, 0
local low, high = math.huge, -1
-- `walked` estimates the cost of the lookups. Redis walks to an index from the list's nearer end.
local length, walked = redis.call('LLEN', ready), 0
for i = 2, #ARGV, 2 do
  local likely, value = tonumber(ARGV[i]), ARGV[i + 1]
  local index = likely + shift
  if index < 0 or taken[index] or redis.call('LINDEX', ready, index) ~= value then
    if searches == 4 then
      break
    end
    searches = searches + 1
    -- The message is not at the expected index, so search the list. Among equal values, take the
    -- nearest. `shift` records how far it has moved, because the next message probably moved too.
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

-- An out-of-memory server accepts this no-op write, and after it the script's other writes too.
redis.call('LTRIM', ready, 0, -1)
-- LREM stops at the last marker, so start from the end of the list that makes the search shorter.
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
