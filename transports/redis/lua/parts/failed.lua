-- Returns the error message of a redis.pcall reply, or false. Redis does not roll a script back, so
-- any write that can fail after an earlier write uses pcall, and the earlier write is then undone.
local function failed(reply)
  return type(reply) == 'table' and reply.err or false
end
