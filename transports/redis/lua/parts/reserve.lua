-- Calls reserve, and puts its error into the reply. A server that is out of memory refuses only a script's first
-- write, and only one that needs memory. Its queues must still drain, so a write that removes nothing then goes first.
-- needs: reserve, reservations, reply, settles, failed
local done, problem = pcall(reserve)
if not done and string.find(failed(problem) or tostring(problem), 'OOM ', 1, true) then
  redis.pcall('ZREM', reservations, '')
  reply = { settles, '', '' }
  done, problem = pcall(reserve)
end
if not done then
  reply = { settles, failed(problem) or tostring(problem), '' }
end
