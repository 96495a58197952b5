-- Reads a page of a queue's timers, ordered by due time and then id.
-- KEYS    1 hash of timers, 2 the queue's sorted set of timer ids
-- ARGV    maximum timers (negative to read backwards), maximum data bytes, and optionally a cursor:
--         the due time and id after which to continue
-- Returns the id, due time and record of each timer.

-- True if `one` sorts after `other` by bytes, as in a sorted set. Lua's `>` uses the locale.
local function is_behind(one, other)
  for i = 1, math.min(#one, #other) do
    local difference = string.byte(one, i) - string.byte(other, i)
    if difference ~= 0 then
      return difference > 0
    end
  end
  return #one > #other
end

local back = tonumber(ARGV[1]) < 0
local size = redis.call('ZCARD', KEYS[2])
local low = back and size or 0
if ARGV[3] then
  -- Binary search among the timers with the cursor's due time. `low` becomes the rank of the first
  -- timer after the cursor or, when reading backwards, the first at or after it.
  low = redis.call('ZCOUNT', KEYS[2], '-inf', '(' .. ARGV[3])
  local high = redis.call('ZCOUNT', KEYS[2], '-inf', ARGV[3])
  while low < high do
    local middle = math.floor((low + high) / 2)
    local id = redis.call('ZRANGE', KEYS[2], middle, middle)[1]
    if is_behind(id, ARGV[4]) or (back and id == ARGV[4]) then
      high = middle
    else
      low = middle + 1
    end
  end
end
-- The page spans the ranks `low` to `last`. ARGV[1] is negative when reading backwards.
local last = math.min(low + ARGV[1], size) - 1
if back then
  low, last = math.max(last + 1, 0), low - 1
end
local found = last < low and {} or redis.call('ZRANGE', KEYS[2], low, last, 'WITHSCORES')
local reply = {}
local room = tonumber(ARGV[2])
for n = 1, #found, 2 do
  local i = back and #found - n or n
  local record = redis.call('HGET', KEYS[1], found[i])
  if record then
    reply[#reply + 1] = found[i]
    reply[#reply + 1] = found[i + 1]
    reply[#reply + 1] = record
    -- Count only the data, which follows the record's first line.
    room = room - (#record - string.find(record, '\n', 1, true))
    if room <= 0 then
      break
    end
  end
end
return reply
