-- Length of a job, in bytes, from which its count is raised in a key and not in Lua.
local LARGE = 2048

-- Returns the first `keep` bytes of the job, followed by `rest`. Lua hashes every new string, so
-- this makes only one. A large job is joined in a scratch key, which is not replicated or
-- persisted. Lua joins it when that key is in use or forbidden. Bench: "splice / cjson in the
-- script".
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

-- Counts a delivery in the job. A body with the canonical end gets its last digits raised and keeps
-- every other byte. cjson decodes and encodes any other body. A body that cjson rejects stays
-- unchanged. Returns the member and its kind: 's' spliced, 'c' by cjson, 'p' unchanged poison.
-- Contract: R15, R36.
local function raise(job, mode)
  -- A snapshot is not a delivery to a handler, so it counts nothing: kind 'k'.
  if mode == 'keep' then
    return job, 'k'
  end
  if mode == 'splice' then
    local digit = string.byte(job, -2)
    if digit and digit >= 48 and digit < 57 and string.sub(job, -14, -3) == ',"attempts":'
      and string.byte(job, -1) == 125
    then
      return exchanged(job, #job - 2, string.char(digit + 1, 125)), 's'
    end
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
