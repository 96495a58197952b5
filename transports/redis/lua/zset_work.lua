-- Settles deliveries and reserves the next messages on the zset layout, in one call. Before
-- reserving, it migrates: it moves due and expired messages to the ready list. A reserved message's
-- member in the reserved zset is normally the message with `attempts` raised by one.
-- KEYS    1 ready list, 2 reserved zset, 3 list of wake-up tokens, 4 delayed zset
--         5 scratch key, which exists only while the script runs, 6 zset of crash counts (optional)
-- ARGV    1 maximum number of messages to reserve (0: settle and migrate only; -1: settle only)
--         2 current time and 3 new deadline, in whole seconds (the deadline may be +inf)
--         4 maximum number of members per migration, up to about a megabyte (-1: no limits)
--         5 '1' to requeue messages whose lease has expired
--         6 approximate limit on body bytes; the first message is always taken
--         7 how to build a member: 'splice', 'cjson' or 'keep' (see parts/raise.lua)
--         8 the worker's maxAttempts, or ''
--         9 one letter per settlement: `a` acknowledge, `r` requeue through the delayed zset,
--           `h` return to the head
--         10… for each settlement, its member, followed for `r` by a score and a payload, and for
--           `h` by the message
-- Returns { settles, problem, kinds, body…, error… }
--         settles: one character per settlement: '1' done, '0' reservation gone, 'e' failed
--         problem: why nothing was reserved, or ''
--         kinds: one letter per message, followed by the crash marks (see parts/crashes.lua)
--         body: for kind 's' the member; for 'c' the message, then the member; for 'p' and 'k' one
--           value that is both
--         error: one error text per failed settlement
-- Atomic  A failed settlement changes nothing. A message leaves the ready list and enters the
--         reserved zset in one step. Contract: R10–R16, R40, R41.
local ready, reserved, notify = KEYS[1], KEYS[2], KEYS[3]
local delayed, scratch, crashes = KEYS[4], KEYS[5], KEYS[6]

--@include parts/failed.lua
--@include parts/pages.lua
--@include parts/migrate.lua
--@include parts/raise.lua

local settles, errors = '', {}
if ARGV[9] ~= '' then
--@include parts/settle.lua

  -- Applies one settlement. `first` is the message for 'h'. For 'r', it is the score, and `second`
  -- is the payload. Returns 1, 0 if the reservation is gone, or an error reply.
  local function run(kind, member, first, second)
    if kind == 'a' then
      return redis.pcall('ZREM', reserved, member)
    end
    local deadline = redis.pcall('ZSCORE', reserved, member)
    if not deadline then
      return 0
    end
    if failed(deadline) then
      return deadline
    end
    redis.call('ZREM', reserved, member)
    local added
    if kind == 'h' then
      added = redis.pcall('RPUSH', ready, first)
    else
      added = redis.pcall('ZADD', delayed, first, second)
    end
    if failed(added) then
      redis.call('ZADD', reserved, deadline, member)
      return added
    end
    if kind == 'h' then
      -- RPUSH followed by this rotation equals LPUSH, which the user's ACL may not allow.
      redis.pcall('LMOVE', ready, ready, 'RIGHT', 'LEFT')
      redis.pcall('RPUSH', notify, '1')
    end
    return 1
  end

  settles, errors = settle(ARGV[9], 10, { a = 0, h = 1, r = 2 }, run)
end

local reply = { settles, '', '' }
local max = tonumber(ARGV[1])
if max < 0 then
--@include parts/reply.lua
end

--@include parts/crashes.lua

-- Chooses how to build a message's member. A message with a crash count of 0 or 1 was in a crash,
-- but may only have been waiting in that worker, and the next worker may also crash before running
-- it. So if the message has one attempt left, it is reserved unchanged ('keep') to save that
-- attempt. If it has none left, this sets `counts[i]` to 1, so that the worker runs it alone (see
-- parts/crashes.lua). Contract: R98.
local function mode_of(job, counts, i)
  if not counts[i] or counts[i] > 1 then
    return ARGV[7]
  end
  local is_known, left = pcall(function()
    return ARGV[8] - cjson.decode(job).attempts
  end)
  if is_known and left < 1 then
    counts[i] = 1
  end
  return left == 1 and 'keep' or ARGV[7]
end

-- The ZADD, which can fail, comes before the removal from the ready list, so that no message is
-- lost.
local function reserve()
  migrate(delayed, ARGV[2], ARGV[4])
  if ARGV[5] == '1' then
    migrate(reserved, ARGV[2], ARGV[4], note_crash)
  end
  if max == 1 then
    local job = redis.call('LINDEX', ready, 0)
    local counts = counts_of({ job }, job and 1 or 0, reserved)
    if job then
      local member, kind = raise(job, mode_of(job, counts, 1))
      -- Store the message's Redis deadline, the end of its lease.
      redis.call('ZADD', reserved, ARGV[3], member)
      -- Use LTRIM, because LPOP would copy the message again.
      local taken = redis.pcall('LTRIM', ready, 1, -1)
      if failed(taken) then
        redis.call('ZREM', reserved, member)
        error(taken)
      end
      redis.pcall('LPOP', notify)
      reply[3] = kind .. marks_of(counts, { job }, { ARGV[3], member }, true)
      reply[4] = kind == 'c' and job or member
      reply[5] = kind == 'c' and member or nil
    end
    return
  end
  if max == 0 then
    return
  end
--@include parts/head.lua
  local jobs, count = head(max, tonumber(ARGV[6]))
  local counts = counts_of(jobs, count, reserved)
  if count == 0 then
    return
  end
  -- `members` holds the arguments of ZADD: each message's deadline, then its member.
  local kinds, members = {}, {}
  for i = 1, count do
    local job = jobs[i]
    local member, kind = raise(job, mode_of(job, counts, i))
    kinds[i] = kind
    members[2 * i - 1] = ARGV[3]
    members[2 * i] = member
    if kind == 'c' then
      reply[#reply + 1] = job
    end
    reply[#reply + 1] = member
  end
  -- Store each message's Redis deadline, the end of its lease.
  redis.call('ZADD', reserved, unpack(members))
  local taken = redis.pcall('LTRIM', ready, count, -1)
  if failed(taken) then
    for i = 1, count do
      redis.call('ZREM', reserved, members[2 * i])
    end
    error(taken)
  end
  redis.pcall('LTRIM', notify, count, -1)
  reply[3] = table.concat(kinds) .. marks_of(counts, jobs, members, true)
end

local reservations = reserved
--@include parts/reserve.lua
--@include parts/reply.lua
