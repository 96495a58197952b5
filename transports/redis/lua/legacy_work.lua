-- Settles deliveries and reserves the next jobs, in one call.
-- KEYS    1 ready list, 2 processing list, 3 deadlines zset of token:raw members, 4 zset of crashes, optional
-- ARGV    1 maximum number of jobs to reserve (-1 none and no sweep, 0 sweep alone)
--         2 now and 3 deadline, in whole seconds (the deadline may be +inf)
--         4 maximum number of members of one sweep (-1 all; else about a megabyte of them, and a bounded search)
--         5 approximate limit of body bytes; the first job is always taken
--         6 tokens of 32 characters, one a job, put together
--         7 the settles, one character each: `a` acknowledges, `u` releases unchanged, `r` releases with a
--         new value, `h` returns to the head
--         8 and so on: for each its token:raw member, for `r` the value behind it
-- Returns { settles, problem, kinds, raw…, error… }: settles has one character each, '1' done, '0' the
--         reservation is gone, 'e' failed, for which the text of the error follows at the end; problem
--         is '' or why nothing was reserved; kinds has an 'l' a job, and then the marks of crashes.
-- Atomic  A settle that fails changes nothing. Jobs leave the ready list in the same step as they
--         enter the processing list and get their deadline. Contract: R64–R69, R73, R74.
local ready, processing, deadlines, crashes = KEYS[1], KEYS[2], KEYS[3], KEYS[4]

--@include parts/failed.lua
--@include parts/pages.lua
--@include parts/requeue.lua
--@include parts/head.lua

-- Returns the end of the processing list from which LREM searches. The tail has the newest
-- reservations, and stale ones gather at the head. But a worker that looks ahead acknowledges its oldest.
local function nearer_end(raw)
  local length = #ARGV[7] > 1 and redis.pcall('LLEN', processing)
  if type(length) ~= 'number' or length < 128 then
    return '-1'
  end
  local at = redis.pcall('LPOS', processing, raw, 'MAXLEN', math.min(math.floor(length / 2), 4096))
  return type(at) == 'number' and '1' or '-1'
end

local from_end

local function acknowledge(member)
  local removed = redis.pcall('ZREM', deadlines, member)
  if removed ~= 1 then
    return removed
  end
  local raw = string.sub(member, 34)
  from_end = from_end or nearer_end(raw)
  local ended = redis.pcall('LREM', processing, from_end, raw)
  if failed(ended) then
    -- Without a deadline no sweep would find it again.
    redis.call('ZADD', deadlines, ARGV[2], member)
    return ended
  end
  return 1
end

local settles, errors = '', {}
if ARGV[7] ~= '' then
--@include parts/settle.lua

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
    -- A full server takes further writes of a script that has begun to write.
    redis.call('ZREM', deadlines, member)
    local moved = redis.pcall('RPUSH', ready, kind == 'r' and value or raw)
    if not failed(moved) then
      moved = redis.pcall('LREM', processing, -1, raw)
      if failed(moved) then
        redis.call('RPOP', ready)
      end
    end
    if failed(moved) then
      redis.call('ZADD', deadlines, deadline, member)
      return moved
    end
    if kind == 'h' then
      -- With RPUSH it does what LPUSH does, which an ACL may lack.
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

-- Approximate limit of the bytes that a bounded sweep searches in the processing list.
local SEARCHED = 8388608

-- A member that is no token:raw pair, or whose raw value is not in flight, only loses its deadline.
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
        note_crash(member, raw)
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
  local members = {}
  for i = 1, count do
    members[2 * i - 1] = ARGV[3]
    members[2 * i] = string.sub(ARGV[6], 32 * i - 31, 32 * i) .. ':' .. jobs[i]
  end
  -- The writes that can fail come first, so that no job is lost.
  -- Writes the Redis deadline of each received message: the end of its lease.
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
