-- Stores timers, each in the place of the one with its id.
-- ARGV    '1' when a full server must take them too, else '0';
--         the number of conditions; for each: an id, the first line that its record must have or '' for none, and
--         the number of timers that depend on it; then for each timer: id, number of its queue, time, record
-- Returns '1' or '0' for each condition, in one text; or, without a write, the further queues whose keys it needs.
-- Atomic  An error after the first write begins with PARTLY.

--@include parts/lines.lua
--@include parts/queue_of.lua

local start = first + 2 + 3 * ARGV[first + 1]
local held, skipped, place = {}, {}, start
for at = first + 2, start - 1, 3 do
  local record = redis.call('HGET', timers, ARGV[at])
  local head = record and string.sub(record, 1, string.find(record, '\n', 1, true)) or ''
  held[#held + 1] = head == ARGV[at + 1] and '1' or '0'
  for _ = 1, tonumber(ARGV[at + 2]) do
    skipped[place] = head ~= ARGV[at + 1]
    place = place + 4
  end
end

local before, needed, written = {}, {}, {}
for at = start, #ARGV, 4 do
  if not skipped[at] then
    written[#written + 1] = at
  end
  local record = redis.call('HGET', timers, ARGV[at])
  if record then
    before[at] = queue_of(record)
    if not lines[before[at]] then
      needed[#needed + 1] = before[at]
    end
  end
end
if #needed > 0 then
  return needed
end

-- A key of another type fails here.
for _, line in pairs(lines) do
  redis.call('ZCARD', line)
end
-- A full server refuses only the first write, and only if that needs memory.
if ARGV[first] == '1' then
  redis.pcall('SREM', claimed, '')
end
for i = 1, first - 1 do
  redis.call('SADD', queues, ARGV[i])
end

local done, problem = pcall(function()
  for _, at in ipairs(written) do
    local id, line = ARGV[at], KEYS[3 + ARGV[at + 1]]
    redis.call('ZADD', line, ARGV[at + 2], id)
    redis.call('HSET', timers, id, ARGV[at + 3])
    if before[at] then
      redis.call('SREM', claimed, id)
      if lines[before[at]] ~= line then
        redis.call('ZREM', lines[before[at]], id)
      end
    end
  end
  --@include parts/forget_empty.lua
end)
if not done then
  return redis.error_reply('PARTLY ' .. (type(problem) == 'table' and problem.err or tostring(problem)))
end
return table.concat(held)
