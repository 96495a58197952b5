-- Counts crashes, in order to find a message that keeps killing its worker. An expired lease counts
-- as a crash, unless it may be another SDK's delayed retry (see `note_crash`). After two crashes a
-- message is a suspect, which workers run alone so that another crash can be blamed on it. A
-- message's `value` is its entry in the ready list, and its `member` is its entry in the zset of
-- leases. The zset `crashes` holds three kinds of mark:
--
--   sha1(value)     A suspect. The score is 1 plus the number of crashes while it ran alone.
--   '+'sha1(value)  A value that has been in a crash. The score is its count after the next crash.
--   sha1(member)    A reservation that runs alone. The score is its count if this lease expires.
--
-- Any command here may be refused, and `crashes` is nil if the user may not access the key. The
-- queue then works without counting crashes.
-- needs: crashes

local function score_of(mark)
  return tonumber(redis.pcall('ZSCORE', crashes, mark))
end

-- Records that the lease on `member` has expired and that `value` is back in the ready list. If the
-- message ran alone, its worker has already stored the new count (see mark_alone.lua).
-- Set `may_be_retry` if another SDK may have let the lease expire in order to delay a retry. The
-- expiry then counts only if the lease or the message already has a mark.
local function note_crash(member, value, may_be_retry)
  if not crashes then
    return
  end
  local mark, of_member = redis.sha1hex(value), redis.sha1hex(member)
  local alone, shared = score_of(of_member), score_of('+' .. mark)
  if alone then
    redis.pcall('ZREM', crashes, of_member)
    redis.pcall('ZADD', crashes, alone, mark)
  elseif shared then
    redis.pcall('ZADD', crashes, 'NX', shared, mark)
  elseif may_be_retry and not score_of(mark) then
    return
  else
    redis.pcall('ZADD', crashes, 1, '+' .. mark)
  end
  -- Consumers of other SDKs do not clear marks, so let the set expire after a week.
  redis.pcall('EXPIRE', crashes, 604800)
end

-- Returns the crash counts by message index: nil with no crash, 0 after one, and otherwise the
-- score. If there are no messages and the zset `leases` is empty, the marks are stale, so it
-- deletes them all.
local function counts_of(jobs, count, leases)
  local counts = {}
  local size = crashes and redis.pcall('ZCARD', crashes)
  if type(size) ~= 'number' or size == 0 then
    return counts
  end
  if count == 0 and redis.pcall('ZCARD', leases) == 0 then
    redis.pcall('ZREMRANGEBYRANK', crashes, 0, -1)
  end
  for i = 1, count do
    local mark = redis.sha1hex(jobs[i])
    counts[i] = score_of(mark) or (score_of('+' .. mark) and 0)
  end
  return counts
end

-- Returns " index:count:sha1(message):sha1(member)" for each message that has a count, with indexes
-- from 0. `members` alternates scores and members. Set `passes_on` if a crash requeues the member
-- rather than the message, as on the zset layout, so that the member inherits the message's count.
local function marks_of(counts, jobs, members, passes_on)
  local marks = {}
  for i, count in pairs(counts) do
    local of_member = redis.sha1hex(members[2 * i])
    if passes_on then
      redis.pcall('ZADD', crashes, math.max(1, count), '+' .. of_member)
    end
    marks[#marks + 1] = ' ' .. table.concat({ i - 1, count, redis.sha1hex(jobs[i]), of_member }, ':')
  end
  return table.concat(marks)
end
