-- Calls `reserve`, and puts any error in the second element of the reply. A server that is out of
-- memory refuses only a script's first write, and only if that write needs memory. Queues must
-- still drain on such a server, so after an OOM error this makes a no-op write and tries again.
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
