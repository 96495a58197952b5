-- Adds `count` wake-up tokens to the list `key`, if the layout has one.
local function wake(key, count)
  if not key then
    return
  end
  local tokens = {}
  for i = 1, count do
    tokens[i] = '1'
  end
  -- Failure is ignored, because without a wake-up token the next poll still finds the message.
  redis.pcall('RPUSH', key, unpack(tokens))
end
