-- Stores timers, replacing any that have the same id, and appends messages to the broker's queues.
-- KEYS    after those of parts/lines.lua, the lists of the messages' queues
-- ARGV    after the arguments of parts/lines.lua:
--         - '1' to write even if the server is at maxmemory, else '0'
--         - '1' if the caller may then wait for replicas, else '0'
--         - the number of conditions
--         - their kind: 'swap' or 'replace'
--         - a JSON array of the conditions, the timers and the groups of parts/push.lua:
--           A condition is [id, text, how many of the timers, in order, are stored only if it holds].
--           swap: the id's record must have the text as its first line, or not exist if it is ''.
--           replace: this id and the timer's must each be free, or have a body that starts with it.
--           A timer is [id, 1-based number of its queue, due time, its record's first line, the
--           length of the rest of its record]. With an empty first line, the timer is deleted.
--         - the rest of each timer's record, one after another
--         - the messages, one in each argument
--         - the number of lists in KEYS
-- Returns swap: a string with '1' (holds) or '0' for each condition.
--         replace: for each condition, a list of that digit and the former records of the timer's
--         id and the other id, with '' for none.
--         If existing timers are in queues whose keys are not in KEYS, it writes nothing and
--         returns a list of those queues.
-- Atomic  An error after the first write starts with PARTLY, because Redis does not roll back.

local line_key_count = #KEYS - tonumber(ARGV[#ARGV])
local lists = { unpack(KEYS, line_key_count + 1) }
-- The included parts expect only their own keys.
local KEYS = { unpack(KEYS, 1, line_key_count) }

--@include parts/lines.lua
--@include parts/queue_of.lua
--@include parts/push.lua

-- A message's body follows two lines: the record's head, and the timer's header.
local function is_free_or_alike(record, body_start)
  if not record then
    return true
  end
  local header_end = string.find(record, '\n', string.find(record, '\n', 1, true) + 1, true)
  return header_end ~= nil and string.sub(record, header_end + 1, header_end + #body_start) == body_start
end

local is_replace, fields, from = ARGV[first + 3] == 'replace', cjson.decode(ARGV[first + 4]), 1
local conditions, new_timers = fields[1], fields[2]
local ID, QUEUE, DUE, RECORD, LENGTH = 1, 2, 3, 4, 5
for _, timer in ipairs(new_timers) do
  timer[RECORD] = timer[RECORD] .. string.sub(ARGV[first + 5], from, from + timer[LENGTH] - 1)
  from = from + timer[LENGTH]
end

-- Check the conditions. `held` collects each one's result, and `skipped` marks the timers whose
-- condition failed. `records` keeps what was read, because Redis copies a record for each read.
local held, is_applied, skipped, records, place = {}, {}, {}, {}, 1
for _, condition in ipairs(conditions) do
  local timer, expected, count = new_timers[place], condition[2], condition[3]
  local id = is_replace and timer[ID] or condition[1]
  local record, other, holds = redis.call('HGET', timers, id), false, false
  records[id] = record
  if is_replace then
    other = redis.call('HGET', timers, condition[1])
    holds = is_free_or_alike(record, expected) and is_free_or_alike(other, expected)
  else
    holds = expected == (record and string.sub(record, 1, string.find(record, '\n', 1, true)) or '')
  end
  -- A client may resend a call whose reply was lost. The swap then finds its own first timer, with
  -- its unique version. That counts as success, but nothing is written again.
  local is_resent = count > 0 and timer[ID] == id and record == timer[RECORD]
  local digit = (holds or is_resent) and '1' or '0'
  held[#held + 1] = is_replace and { digit, record or '', other or '' } or digit
  is_applied[#held] = holds
  for _ = 1, count do
    skipped[place] = not holds
    place = place + 1
  end
end

-- Find the timers to store (`written`), the queue that each id is in now (`before`), and which of
-- those queues have no key in KEYS (`needed`).
local before, needed, written = {}, {}, {}
for at, timer in ipairs(new_timers) do
  if not skipped[at] then
    written[#written + 1] = at
  end
  local record = records[timer[ID]]
  if record == nil then
    record = redis.call('HGET', timers, timer[ID])
  end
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
for _, group in ipairs(fields[3]) do
  redis.call('LLEN', lists[group[1]])
end
-- At maxmemory, Redis refuses a script's write only if it is the first one and needs memory.
-- So to write even then, start with a write that changes nothing.
if ARGV[first] == '1' then
  redis.pcall('SREM', claimed, '')
end
local function describe(problem)
  return type(problem) == 'table' and problem.err or tostring(problem)
end
-- The messages go before the records, so that no record is left if the user may not push. So check
-- that the user may write records, or each try would queue a message.
if #lists > 0 and redis.acl_check_cmd then
  if not (redis.acl_check_cmd('ZADD', KEYS[4], '0', '') and redis.acl_check_cmd('HSET', timers, '', '')) then
    return redis.error_reply('NOPERM this user may not run ZADD or HSET')
  end
elseif #lists > 0 then
  -- Redis 6.2 cannot be asked, so try both commands on the empty id, which no timer has.
  redis.call('ZADD', KEYS[4], 'XX', '0', '')
  redis.call('HSET', timers, '', '')
  redis.pcall('HDEL', timers, '')
end
for i = 1, first - 1 do
  redis.call('SADD', queues, ARGV[i])
end
local is_ready, obstacle = pcall(push_all, fields[3], first + 6, is_applied)
if not is_ready then
  return redis.error_reply((has_pushed and 'PARTLY ' or '') .. describe(obstacle))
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
  local may_be_claimed = next(before) and redis.call('EXISTS', claimed) == 1
  for _, at in ipairs(written) do
    local timer = new_timers[at]
    local id, line = timer[ID], KEYS[3 + timer[QUEUE]]
    local is_deleted = timer[RECORD] == ''
    if is_deleted then
      redis.call('HDEL', timers, id)
    else
      redis.call('ZADD', line, timer[DUE], id)
      redis.call('HSET', timers, id, timer[RECORD])
    end
    if before[at] and may_be_claimed then
      redis.call('SREM', claimed, id)
    end
    if before[at] and (is_deleted or lines[before[at]] ~= line) then
      redis.call('ZREM', lines[before[at]], id)
    end
  end
  --@include parts/forget_empty.lua
end)
if not done then
  return redis.error_reply('PARTLY ' .. describe(problem))
end
return is_replace and held or table.concat(held)
