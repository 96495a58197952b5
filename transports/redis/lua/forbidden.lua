-- Lists the commands that the current user's ACL forbids on a queue's keys.
-- KEYS    the keys to check
-- ARGV    sample commands such as 'ZREM key 0', in which the word `key` stands for each key
-- Returns "COMMAND key" for each forbidden command, with the first key on which it is refused.
--         Returns nil before Redis 7, which cannot check.
-- Atomic  Reads only.
if not redis.acl_check_cmd then
  return nil
end
local refused = {}
for _, words in ipairs(ARGV) do
  for _, key in ipairs(KEYS) do
    local command = {}
    for word in string.gmatch(words, '%S+') do
      command[#command + 1] = word == 'key' and key or word
    end
    if not redis.acl_check_cmd(unpack(command)) then
      refused[#refused + 1] = command[1] .. ' ' .. key
      break
    end
  end
end
return refused
