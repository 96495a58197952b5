-- Reads the first messages of the ready list without removing them, and returns them with their
-- count. It reads at most `max` messages and about `cap` bytes (up to 25 % more), but always the
-- first message. Each LRANGE reads as many messages as should still fit, judging by their average
-- size, up to 64. Lua hashes every byte that it reads, so a message that would probably be left out
-- is not read.
-- needs: ready
local function head(max, cap)
  local jobs = redis.call('LRANGE', ready, 0, 0)
  if not jobs[1] or max == 1 then
    return jobs, #jobs
  end
  local count, bytes = 1, #jobs[1]
  while count < max and bytes < cap do
    local average = math.max(bytes, 1) / count
    local wanted = math.floor((cap - bytes) / average) + 1
    local room = math.floor((cap * 1.25 - bytes) / average)
    local size = math.min(max - count, wanted, room, 64)
    if size < 1 then
      break
    end
    local page = redis.call('LRANGE', ready, count, count + size - 1)
    local got = #page
    for i = 1, got do
      local job = page[i]
      bytes = bytes + #job
      if bytes > cap * 1.25 then
        return jobs, count
      end
      count = count + 1
      jobs[count] = job
    end
    if got < size then
      break
    end
  end
  return jobs, count
end
