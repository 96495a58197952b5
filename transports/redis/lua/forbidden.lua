-- Names the commands that the user may not run on the keys of a queue.
-- KEYS    the keys
-- ARGV    commands
-- Returns "command key" for each refusal; nil on a server before Redis 7, which cannot tell.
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
