-- Reads the timers of a queue that follow a position.
-- KEYS    1 hash of timers, 2 sorted set of the queue
-- ARGV    most timers (negative to read backwards), most bytes, and optionally the time and the id of the position
-- Returns id, time and record of each timer.

-- Lua compares texts by the server's locale, and a sorted set by bytes.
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
    -- Only the data counts, which follows the first line.
    room = room - (#record - string.find(record, '\n', 1, true))
    if room <= 0 then
      break
    end
  end
end
return reply
