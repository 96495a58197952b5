-- Applies one step to a rate limit, as `advance` in `window.ts` does. It reads only the entries
-- that it needs.
-- KEYS    1 a hash. The fields numbered `first` to `last` are the entries, each of the form
--         "<expiry in ms> <starts>". `used` is the sum of their starts, and `paused` is when a
--         pause ends.
--         2 optionally, the sorted set in which release 0.20.0 lists its windows.
-- ARGV    the `Step`: count, max, perMs, grainMs, pauseMs, minCount. With a second key, optionally
--         the window's name, which makes the window permanent. Any other expires when it ends.
-- Returns the grant's `taken`, `left` and `waitMs`, and the starts that remain for after a pause.
--         A fifth member is 1 if the second key exists.
-- Atomic  One HSET makes the whole change. A full server refuses only a script's first write, so
--         an HDEL that deletes nothing goes first.

local key, window_ends, permanent_name = KEYS[1], KEYS[2], ARGV[7]
local count, max, per = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local grain, pause, min_count = tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[6])

-- The documented Redis user may not run TIME. From Redis 7 on, a key's expiry minus its TTL gives
-- the time too.
local now
local expiry = redis.pcall('PEXPIRETIME', key)
if expiry == -2 and count == 0 and pause == 0 then return { 0, max, 0 } end
local was_permanent = expiry == -1
if expiry == -2 or expiry == -1 then
  redis.pcall('HDEL', key, '')
  if expiry == -2 then redis.call('HSET', key, 'used', 0) end
  -- A user with rights for single commands may have TIME instead of this one.
  expiry = redis.pcall('PEXPIRE', key, per + 60000) == 1 and redis.call('PEXPIRETIME', key)
end
if type(expiry) == 'number' then
  now = expiry - redis.call('PTTL', key)
  if was_permanent then redis.pcall('PERSIST', key) end
else
  local time = redis.pcall('TIME')
  if not time[1] then
    -- A key that was created only to read the time has no expiry.
    if not redis.call('HGET', key, 'last') then redis.pcall('HDEL', key, 'used') end
    return redis.error_reply('ERR a shared rate limit cannot read the time: add +time to the ACL of the Redis user')
  end
  now = time[1] * 1000 + math.floor(time[2] / 1000)
end

local state = redis.call('HMGET', key, 'first', 'last', 'used', 'paused')
local oldest, last = tonumber(state[1]) or 1, tonumber(state[2]) or 0
local used, paused = tonumber(state[3]) or 0, tonumber(state[4]) or 0
local function entry(at)
  local ends, starts = string.match(redis.call('HGET', key, at), '(%d+) (%d+)')
  return tonumber(ends), tonumber(starts)
end

local first = oldest
while first <= last do
  local ends, starts = entry(first)
  if ends > now then break end
  first, used = first + 1, used - starts
end
if pause > 0 then paused = math.max(paused, now + 1 + pause) end
local taken = (paused > now or max - used < min_count) and 0 or math.min(count, max - used)

if taken > 0 or pause > 0 then
  local ends, starts, newest = 0, 0, {}
  if first <= last then ends, starts = entry(last) end
  if taken > 0 then
    local own = math.ceil((now + 1) / grain) * grain + per
    if own > ends then last, ends, starts = last + 1, own, 0 end
    used, newest = used + taken, { last, string.format('%.0f %.0f', ends, starts + taken) }
  end
  redis.pcall('HDEL', key, '')
  redis.call('HSET', key, 'first', first, 'last', last, 'used', used, 'paused', paused, unpack(newest))
  for at = oldest, first - 1 do redis.call('HDEL', key, at) end
  redis.call('PEXPIREAT', key, math.max(ends, paused))
  if permanent_name then
    redis.pcall('PERSIST', key)
    -- A worker of release 0.20.0 would delete the window at the end that it has listed.
    redis.pcall('ZREM', window_ends, permanent_name)
  end
end

local has_list = window_ends and redis.pcall('EXISTS', window_ends) == 1 and 1 or nil
if paused <= now and used < max then return { taken, max - used, 0, 0, has_list } end
local free, unused = paused, max - used
while used >= max do
  local ends, starts = entry(first)
  first, used, free = first + 1, used - starts, math.max(free, ends)
end
return { taken, 0, free - now, unused, has_list }
