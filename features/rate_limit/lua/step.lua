-- Applies one step to the windows of rate limits, as `advance` in `window.ts` does. It reads only
-- the entries that it needs.
-- KEYS    a hash for each window. The fields numbered `first` to `last` are the entries, each of
--         the form "<expiry in ms> <starts>". `used` is the sum of their starts, and `paused` is
--         when a pause ends. Then, optionally, the sorted set in which release 0.20.0 lists windows.
-- ARGV    1 the `Step` as JSON. A window with a `permanentName` never expires. Any other does when
--         it ends. `onlyLooks` is true if the step cannot change a window.
-- Returns for each window { taken, left, waitMs, unused }, for each message { window, waitMs } or
--         {}, and then 1 if the sorted set exists.
-- Atomic  Every decision precedes the writes. A full server refuses only a script's first write, so
--         an HDEL that deletes nothing goes first.

local step = cjson.decode(ARGV[1])
local windows = step.windows
local window_ends = KEYS[#windows + 1]

-- The documented Redis user may not run TIME. From Redis 7 on, a key's expiry minus its TTL gives
-- the time too. A key that is missing or permanent gets an expiry for that moment.
local function read_time()
  local key, per, expiry
  for index, window in ipairs(windows) do
    key, per, expiry = KEYS[index], window.perMs, redis.pcall('PEXPIRETIME', KEYS[index])
    if expiry ~= -2 then break end
  end
  local is_missing, is_permanent = expiry == -2, expiry == -1
  -- Empty windows give the same answer at any time.
  if is_missing and step.onlyLooks then return 0 end
  if is_missing or is_permanent then
    redis.pcall('HDEL', key, '')
    if is_missing then redis.call('HSET', key, 'used', 0) end
    -- A user with rights for single commands may have TIME instead of this one.
    expiry = redis.pcall('PEXPIRE', key, per + 60000) == 1 and redis.call('PEXPIRETIME', key)
  end
  local now = type(expiry) == 'number' and expiry - redis.call('PTTL', key)
  if is_missing then redis.pcall('HDEL', key, 'used') end
  if is_permanent then redis.pcall('PERSIST', key) end
  if now then return now end
  local time = redis.pcall('TIME')
  return time[1] and time[1] * 1000 + math.floor(time[2] / 1000)
end

local now = read_time()
if not now then
  return redis.error_reply('ERR a shared rate limit cannot read the time: add +time to the ACL of the Redis user')
end

local function entry(window, at)
  if not window.entries[at] then
    local ends, starts = string.match(redis.call('HGET', window.key, at), '(%d+) (%d+)')
    window.entries[at] = { ends = tonumber(ends), starts = tonumber(starts) }
  end
  return window.entries[at]
end

local function wait_for(window, cost)
  local free, used = math.max(now, window.paused), window.used
  for at = window.first, window.last do
    if cost == 0 or window.max - used >= cost then break end
    free, used = math.max(free, entry(window, at).ends), used - entry(window, at).starts
  end
  return free - now
end

local function add_starts(window, starts)
  local ends = math.ceil((now + 1) / window.grainMs) * window.grainMs + window.perMs
  if window.first > window.last or entry(window, window.last).ends < ends then
    window.last = window.last + 1
    window.entries[window.last] = { ends = ends, starts = 0 }
  end
  local newest = entry(window, window.last)
  newest.starts, window.used, window.taken = newest.starts + starts, window.used + starts, window.taken + starts
end

local function save(window)
  local key, ends, fields = window.key, 0, {}
  if window.first <= window.last then
    local newest = entry(window, window.last)
    ends, fields = newest.ends, { window.last, string.format('%.0f %.0f', newest.ends, newest.starts) }
  end
  redis.pcall('HDEL', key, '')
  redis.call('HSET', key, 'first', window.first, 'last', window.last, 'used', window.used, 'paused', window.paused, unpack(fields))
  for at = window.oldest, window.first - 1 do redis.call('HDEL', key, at) end
  redis.call('PEXPIREAT', key, math.max(ends, window.paused))
  if window.permanentName then
    redis.pcall('PERSIST', key)
    -- A worker of release 0.20.0 would delete the window at the end that it has listed.
    redis.pcall('ZREM', window_ends, window.permanentName)
  end
end

for index, window in ipairs(windows) do
  local state = redis.call('HMGET', KEYS[index], 'first', 'last', 'used', 'paused')
  window.key, window.entries, window.taken, window.reserved = KEYS[index], {}, 0, 0
  window.oldest, window.last = tonumber(state[1]) or 1, tonumber(state[2]) or 0
  window.first, window.used, window.paused = window.oldest, tonumber(state[3]) or 0, tonumber(state[4]) or 0
  while window.first <= window.last and entry(window, window.first).ends <= now do
    window.used = window.used - entry(window, window.first).starts
    window.first = window.first + 1
  end
  if step.pauseMs > 0 then window.paused = math.max(window.paused, now + 1 + step.pauseMs) end
end

local refusals = {}
local function refusal_of(message)
  for _, earlier in ipairs(message.follows) do
    if #refusals[earlier + 1] > 0 then return refusals[earlier + 1] end
  end
  for _, charge in ipairs(message.charges) do
    local window, cost = windows[charge.window + 1], charge.cost
    if window.paused > now or (cost > 0 and window.max - window.used - window.reserved < cost) then
      return { charge.window, wait_for(window, cost) }
    end
  end
  return {}
end

for index, message in ipairs(step.messages) do
  refusals[index] = refusal_of(message)
  for _, charge in ipairs(#refusals[index] == 0 and message.charges or {}) do
    local window = windows[charge.window + 1]
    if message.onlyLooks then
      window.reserved = window.reserved + charge.cost
    elseif charge.cost > 0 then
      add_starts(window, math.min(charge.upTo or charge.cost, window.max - window.used))
    end
  end
end

local grants = {}
for index, window in ipairs(windows) do
  if window.taken > 0 or step.pauseMs > 0 then save(window) end
  local wait, room = wait_for(window, 1), window.max - window.used
  grants[index] = wait > 0 and { window.taken, 0, wait, room } or { window.taken, room, 0, 0 }
end
return { grants, refusals, window_ends and redis.pcall('EXISTS', window_ends) == 1 and 1 or 0 }
