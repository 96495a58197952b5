-- Reads timers by id, and stops after the one with which their data reaches a size.
-- KEYS    1 hash of timers
-- ARGV    maximum data bytes, then the ids
-- Returns the record, or nil, for each of the first ids. It answers for at least one.

-- One command for all ids would copy every record, and one for each id is slow for small records.
local IDS_PER_READ = 8

local reply, count, room = {}, 0, tonumber(ARGV[1])
for from = 2, #ARGV, IDS_PER_READ do
  local records = redis.call('HMGET', KEYS[1], unpack(ARGV, from, math.min(from + IDS_PER_READ - 1, #ARGV)))
  for i = 1, #records do
    local record = records[i]
    count = count + 1
    reply[count] = record
    if record then
      -- Count only the data, which follows the record's first line.
      room = room - #record + (string.find(record, '\n', 1, true) or 0)
      if room <= 0 then
        return reply
      end
    end
  end
end
return reply
