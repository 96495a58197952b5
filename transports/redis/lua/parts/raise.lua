-- From this size in bytes, a message is edited in a scratch key rather than in Lua.
local LARGE = 2048

-- Returns the first `keep` bytes of the message, followed by `rest`. Lua hashes every new string,
-- so this creates only one. A large message is edited in a scratch key, which is neither replicated
-- nor persisted. If that key is in use or forbidden, it falls back to Lua concatenation. See the
-- benchmark "splice / cjson in the script".
-- needs: scratch
local function exchanged(job, keep, rest)
  if keep < LARGE then
    return struct.pack('c' .. keep .. 'c0', job, rest)
  end
  local made, member = false, nil
  pcall(function()
    redis.set_repl(redis.REPL_NONE)
    made = redis.call('SET', scratch, job, 'NX')
    if made then
      redis.call('SETRANGE', scratch, keep, rest)
      member = redis.call('GETDEL', scratch)
    end
  end)
  if made and not member then
    -- The user may run SET but not GETDEL.
    redis.pcall('SET', scratch, '', 'PX', 1)
  end
  pcall(redis.set_repl, redis.REPL_ALL)
  return member or string.sub(job, 1, keep) .. rest
end

-- Raises a message's `attempts` by one. Returns the result, which is stored as the message's member
-- of the reserved zset, and a letter that says how it was built. Contract: R15, R36.
--   's' In 'splice' mode, if the message ends in `,"attempts":N}`, only those digits are replaced.
--   'c' Any other message is decoded and re-encoded with cjson.
--   'p' A message that cjson rejects, or whose `attempts` is not a number, is poison and is
--       unchanged.
--   'k' In 'keep' mode the message is unchanged.
local function raise(job, mode)
  -- 'keep' is for a reservation that must not use up an attempt, such as a tool's snapshot.
  if mode == 'keep' then
    return job, 'k'
  end
  if mode == 'splice' then
    -- Fast path for a single digit from 0 to 8 (bytes 48 to 56). Byte 125 is the closing brace.
    local digit = string.byte(job, -2)
    if digit and digit >= 48 and digit < 57 and string.sub(job, -14, -3) == ',"attempts":'
      and string.byte(job, -1) == 125
    then
      return exchanged(job, #job - 2, string.char(digit + 1, 125)), 's'
    end
    -- Up to 15 digits, which a Lua number holds exactly. With the key and brace, that is 28 bytes.
    local digits = string.match(string.sub(job, -28), ',"attempts":([1-9]%d*)}$')
    if digits and #digits < 16 then
      return exchanged(job, #job - 1 - #digits, string.format('%.0f}', digits + 1)), 's'
    end
  end
  local done, member = pcall(function()
    local decoded = cjson.decode(job)
    if type(decoded.attempts) ~= 'number' then
      error('attempts is no number')
    end
    decoded.attempts = decoded.attempts + 1
    return cjson.encode(decoded)
  end)
  if done and member ~= job then
    return member, 'c'
  end
  return job, 'p'
end
