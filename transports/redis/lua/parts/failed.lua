-- Returns the error message of a redis.pcall reply, or false. Redis does not roll a script back, so
-- a script that must undo an earlier write when a later one fails makes the later one with pcall.
local function failed(reply)
  return type(reply) == 'table' and reply.err or false
end
