-- Returns a timer's queue. A record's first line is a JSON array that starts with the queue's name.
local function queue_of(record)
  return cjson.decode(string.sub(record, 1, string.find(record, '\n', 1, true)))[1]
end
