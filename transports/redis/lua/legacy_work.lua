-- Settles deliveries and reserves the next messages on the legacy layout, in one call. Before
-- reserving, it sweeps: it requeues messages whose lease has expired. A reserved message's stored
-- value (`raw`) is in the processing list, and its member in the deadlines zset is `token:raw`.
-- Tokens have 32 characters, so `raw` starts at position 34.
-- KEYS    1 ready list, 2 processing list, 3 deadlines zset, 4 zset of crash counts (optional)
-- ARGV    1 maximum number of messages to reserve (0: settle and sweep only; -1: settle only)
--         2 current time and 3 new deadline, in whole seconds (the deadline may be +inf)
--         4 maximum number of members per sweep, which also stops at about a megabyte or after a
--           long search (-1: no limits)
--         5 approximate limit on body bytes; the first message is always taken
--         6 the tokens, one per message, concatenated
--         7 one letter per settlement: `a` acknowledge, `u` requeue unchanged, `r` requeue with a
--           new value, `h` return to the head
--         8… for each settlement, its member, followed for `r` by the new value
-- Returns { settles, problem, kinds, raw…, error… }
--         settles: one character per settlement: '1' done, '0' reservation gone, 'e' failed
--         problem: why nothing was reserved, or ''
--         kinds: the letter 'l' once per message, then the crash marks (see parts/crashes.lua)
--         error: one error text per failed settlement
-- Atomic  A failed settlement changes nothing. A message leaves the ready list, enters the
--         processing list and gets its deadline in one step. Contract: R64–R69, R73, R74.
local ready, processing, deadlines, crashes = KEYS[1], KEYS[2], KEYS[3], KEYS[4]

--@include parts/failed.lua
--@include parts/pages.lua
--@include parts/requeue.lua
--@include parts/head.lua

-- Chooses where LREM starts to search the processing list: '1' for the head, '-1' for the tail.
-- The tail is the default, because new reservations are there. But a retry that has waited is near
-- the head, and so are the messages that a prefetching worker acknowledges. So in a long list, this
-- looks for `raw` within `reach` values of each end, and widens that search up to `max_reach`.
local function nearer_end(raw, reach, max_reach)
  local length = redis.pcall('LLEN', processing)
  if type(length) ~= 'number' or length < 128 then
    return '-1'
  end
  max_reach = math.min(max_reach, math.floor(length / 2))
  while true do
    reach = math.min(reach, max_reach)
    if type(redis.pcall('LPOS', processing, raw, 'MAXLEN', reach)) == 'number' then
      return '1'
    end
    if reach == max_reach
      or type(redis.pcall('LPOS', processing, raw, 'RANK', -1, 'MAXLEN', reach)) == 'number' then
      return '-1'
    end
    reach = reach * 8
  end
end

-- The end that this call's acknowledgements search from. A call with several settlements chooses
-- it once, with one look at the head.
local from_end = #ARGV[7] == 1 and '-1'

local function acknowledge(member)
  local removed = redis.pcall('ZREM', deadlines, member)
  if removed ~= 1 then
    return removed
  end
  local raw = string.sub(member, 34)
  from_end = from_end or nearer_end(raw, 4096, 4096)
  local ended = redis.pcall('LREM', processing, from_end, raw)
  if failed(ended) then
    -- Restore a deadline, or no sweep would ever find the value again.
    redis.call('ZADD', deadlines, ARGV[2], member)
    return ended
  end
  return 1
end

local settles, errors = '', {}
if ARGV[7] ~= '' then
--@include parts/settle.lua

  -- Applies one settlement. Returns 1, 0 if the reservation is gone, or an error reply.
  local function run(kind, member, value)
    if kind == 'a' then
      return acknowledge(member)
    end
    local deadline = redis.pcall('ZSCORE', deadlines, member)
    if not deadline then
      return 0
    end
    if failed(deadline) then
      return deadline
    end
    local raw = string.sub(member, 34)
    -- Remove first: an out-of-memory server accepts that, and after it the other writes too.
    redis.call('ZREM', deadlines, member)
    local moved = redis.pcall('RPUSH', ready, kind == 'r' and value or raw)
    if not failed(moved) then
      moved = redis.pcall('LREM', processing, nearer_end(raw, 64, math.huge), raw)
      if failed(moved) then
        redis.call('RPOP', ready)
      end
    end
    if failed(moved) then
      redis.call('ZADD', deadlines, deadline, member)
      return moved
    end
    if kind == 'h' then
      -- RPUSH followed by this rotation equals LPUSH, which the user's ACL may not allow.
      redis.pcall('LMOVE', ready, ready, 'RIGHT', 'LEFT')
    end
    return 1
  end

  settles, errors = settle(ARGV[7], 8, { a = 0, u = 0, h = 0, r = 1 }, run)
end

local reply = { settles, '', '' }
local max = tonumber(ARGV[1])
if max < 0 then
--@include parts/reply.lua
end

--@include parts/crashes.lua

-- A bounded sweep stops after searching about this many bytes of the processing list.
local SEARCHED = 8388608

-- Requeues the messages whose lease has expired. A member that is not `token:raw` (58 is ':'), or
-- whose value is no longer in flight, only loses its deadline.
local function sweep(now, batch)
  local searched = 0
  pages(deadlines, now, batch, function(expired)
    for _, member in ipairs(expired) do
      redis.call('ZREM', deadlines, member)
      if #member >= 34 and string.byte(member, 33) == 58 then
        local raw = string.sub(member, 34)
        local moved, answer = pcall(requeue, ready, processing, raw)
        if not moved then
          redis.call('ZADD', deadlines, now, member)
          error(answer)
        end
        -- In this library's tokens, digits 17 to 24 repeat the first eight (see `UniqueTokens`).
        note_crash(member, raw, string.sub(member, 1, 8) ~= string.sub(member, 17, 24))
        -- `answer` is how many values `requeue` searched. Assume that they have this member's size.
        searched = searched + (answer + 1) * #member
        if searched > SEARCHED and batch ~= '-1' then
          return true
        end
      end
    end
  end)
end

local function reserve()
  sweep(ARGV[2], ARGV[4])
  if max == 0 then
    return
  end
  local jobs, count = head(max, tonumber(ARGV[5]))
  local counts = counts_of(jobs, count, deadlines)
  if count == 0 then
    return
  end
  -- The arguments of ZADD: each message's deadline, then its member.
  local members = {}
  for i = 1, count do
    members[2 * i - 1] = ARGV[3]
    members[2 * i] = string.sub(ARGV[6], 32 * i - 31, 32 * i) .. ':' .. jobs[i]
  end
  -- Store each message's Redis deadline, the end of its lease. The writes that can fail come before
  -- the removal from the ready list, so that no message is lost.
  redis.call('ZADD', deadlines, unpack(members))
  local moved
  if count == 1 then
    moved = redis.pcall('LMOVE', ready, processing, 'LEFT', 'RIGHT')
  else
    moved = redis.pcall('RPUSH', processing, unpack(jobs))
  end
  if failed(moved) then
    for i = 1, count do
      redis.call('ZREM', deadlines, members[2 * i])
    end
    error(moved)
  end
  if count > 1 then
    local trimmed = redis.pcall('LTRIM', ready, count, -1)
    if failed(trimmed) then
      for i = 1, count do
        redis.call('RPOP', processing)
        redis.call('ZREM', deadlines, members[2 * i])
      end
      error(trimmed)
    end
  end
  reply[3] = string.rep('l', count) .. marks_of(counts, jobs, members)
  for i = 1, count do
    reply[i + 3] = jobs[i]
  end
end

local reservations = deadlines
--@include parts/reserve.lua
--@include parts/reply.lua
