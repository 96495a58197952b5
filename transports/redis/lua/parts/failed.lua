-- Returns the error message of a redis.pcall reply, or false if the command succeeded. Redis does
-- not roll a script back, so scripts use this to detect a failed write and undo the earlier ones.
local function failed(reply)
  return type(reply) == 'table' and reply.err or false
end
