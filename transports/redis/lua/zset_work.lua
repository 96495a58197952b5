-- Settles deliveries and reserves the next jobs, in one call.
-- KEYS    1 ready list, 2 reserved zset, 3 notify list, 4 delayed zset, 5 a key that is there only while
--         the script runs, 6 zset of crashes, optional
-- ARGV    1 maximum number of jobs to reserve (-1 none and no migration, 0 migration alone)
--         2 now and 3 deadline, in whole seconds (the deadline may be +inf)
--         4 maximum number of members of one migration (-1 all; else about a megabyte of them)
--         5 '1' when expired reservations are taken back
--         6 approximate limit of body bytes; the first job is always taken
--         7 'splice', 'cjson' or 'keep': how the reserved member is made
--         8 the worker's maxAttempts, or ''
--         9 the settles, one character each: `a` acknowledges, `r` releases, `h` returns to the head
--         10 and so on: for `a` the member, for `r` the member, a score and a payload,
--         for `h` the member and the job
-- Returns { settles, problem, kinds, body…, error… }: settles has one character each, '1' done, '0' the
--         reservation is gone, 'e' failed, for which the text of the error follows at the end; problem
--         is '' or why nothing was reserved; kinds has one character for each job: 's' one body, the member; 'c' two,
--         the job and the member; 'p' and 'k' one, both of them. The marks of crashes follow in kinds.
-- Atomic  A settle that fails changes nothing. Jobs leave the ready list in the same step as they
--         enter the reserved set. Contract: R10–R16, R40, R41.
local ready, reserved, notify = KEYS[1], KEYS[2], KEYS[3]
local delayed, scratch, crashes = KEYS[4], KEYS[5], KEYS[6]

--@include parts/failed.lua
--@include parts/pages.lua
--@include parts/migrate.lua
--@include parts/raise.lua

local settles, errors = '', {}
if ARGV[9] ~= '' then
--@include parts/settle.lua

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
      -- With RPUSH it does what LPUSH does, which an ACL may lack.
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

-- Returns how the member of a job is made. A job that has shared a crash may only wait in the next worker, so
-- its reservation does not use its last attempt. One with no attempt left is a suspect at once. Contract: R98.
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

-- The write that can fail comes first, so that no job is lost.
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
      -- Writes the Redis deadline of a single received message.
      redis.call('ZADD', reserved, ARGV[3], member)
      -- LPOP would copy the job once more.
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
  -- Writes the Redis deadline of each received message: the end of its lease.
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
