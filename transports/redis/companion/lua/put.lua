-- Stores timers, replacing any that have the same id.
-- ARGV    after the arguments of parts/lines.lua:
--         - '1' to write even if the server is at maxmemory, else '0'
--         - '1' if the caller then waits for replicas, else '0'
--         - the number of conditions
--         - their kind: 'swap' or 'replace'
--         - for each condition: an id, a text, and how many of the timers, in order, are stored only
--           if the condition holds.
--           swap: the id's record must have the text as its first line, or not exist if it is ''.
--           replace: this id and the timer's must each be free, or have a body that starts with it.
--         - for each timer: id, 1-based number of its queue, due time, record. A large write packs
--           all of these into one argument, each as its length, a colon and its bytes.
-- Returns swap: a string with '1' (holds) or '0' for each condition.
--         replace: for each condition, a list of that digit and the former records of the timer's
--         id and the other id, with '' for none.
--         If existing timers are in queues whose keys are not in KEYS, it writes nothing and
--         returns a list of those queues.
-- Atomic  An error after the first write starts with PARTLY, because Redis does not roll back.

--@include parts/lines.lua
--@include parts/queue_of.lua

-- A message's body follows two lines: the record's head, and the timer's header.
local function is_free_or_alike(record, body_start)
  if not record then
    return true
  end
  local header_end = string.find(record, '\n', string.find(record, '\n', 1, true) + 1, true)
  return header_end ~= nil and string.sub(record, header_end + 1, header_end + #body_start) == body_start
end

local start, is_replace = first + 4 + 3 * ARGV[first + 2], ARGV[first + 3] == 'replace'
-- A timer has four arguments, so a single one is packed.
if #ARGV == start then
  local packed, from, at = ARGV[start], 1, start
  while from <= #packed do
    local colon = string.find(packed, ':', from, true)
    local last = colon + tonumber(string.sub(packed, from, colon - 1))
    ARGV[at] = string.sub(packed, colon + 1, last)
    from, at = last + 1, at + 1
  end
end

-- Check the conditions. From here on, a timer is identified by the index of its id in ARGV.
-- `held` collects each condition's result, and `skipped` marks the timers whose condition failed.
local held, skipped, place = {}, {}, start
for at = first + 4, start - 1, 3 do
  local id, expected = ARGV[is_replace and place or at], ARGV[at + 1]
  local record, other, holds = redis.call('HGET', timers, id), false, false
  if is_replace then
    other = redis.call('HGET', timers, ARGV[at])
    holds = is_free_or_alike(record, expected) and is_free_or_alike(other, expected)
  else
    holds = expected == (record and string.sub(record, 1, string.find(record, '\n', 1, true)) or '')
  end
  -- A client may resend a call whose reply was lost. The swap then finds its own first timer, with
  -- its unique version. That counts as success, but nothing is written again.
  local is_resent = ARGV[at + 2] ~= '0' and ARGV[place] == id and record == ARGV[place + 3]
  local digit = (holds or is_resent) and '1' or '0'
  held[#held + 1] = is_replace and { digit, record or '', other or '' } or digit
  for _ = 1, tonumber(ARGV[at + 2]) do
    skipped[place] = not holds
    place = place + 4
  end
end

-- Find the timers to store (`written`), the queue that each id is in now (`before`), and which of
-- those queues have no key in KEYS (`needed`).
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

-- If a queue's key has the wrong type, fail here, before anything is written.
for _, line in pairs(lines) do
  redis.call('ZCARD', line)
end
-- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
-- So to write even then, start with a write that changes nothing.
if ARGV[first] == '1' then
  redis.pcall('SREM', claimed, '')
end
for i = 1, first - 1 do
  redis.call('SADD', queues, ARGV[i])
end
-- WAIT covers only the writes of its own connection. If no timer is stored, the caller relies on
-- records that another connection wrote, so write and undo a member to make WAIT cover those too.
-- The first command lets this succeed at maxmemory, as above.
if #written == 0 and ARGV[first + 1] == '1' then
  redis.call('SREM', claimed, '')
  redis.call('SADD', claimed, '')
  redis.call('SREM', claimed, '')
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
return is_replace and held or table.concat(held)
