-- Appends the messages of put.lua to their queues. `groups` is a list of [number of the ready list
-- in `lists`, number of its list of wake-up tokens or 0, true for the head of the queue, the number
-- of each message's condition]. The messages follow each other in ARGV, from index `from` on.
-- needs: lists

--@include ../../lua/parts/wake.lua

-- Lua cannot unpack many more values.
local MAX_PER_PUSH = 1000
local has_pushed = false

local function push(group, elements)
  local ready = lists[group[1]]
  for start = 1, #elements, MAX_PER_PUSH do
    local stop = math.min(start + MAX_PER_PUSH - 1, #elements)
    redis.call('RPUSH', ready, unpack(elements, start, stop))
    has_pushed = true
    wake(lists[group[2]], stop - start + 1)
  end
  -- RPUSH followed by this rotation equals LPUSH, which the user's ACL may not allow.
  for _ = 1, group[3] and #elements or 0 do
    redis.pcall('LMOVE', ready, ready, 'RIGHT', 'LEFT')
  end
end

local function push_all(groups, from, is_applied)
  for _, group in ipairs(groups) do
    local elements = {}
    for _, condition in ipairs(group[4]) do
      if is_applied[condition] then
        elements[#elements + 1] = ARGV[from]
      end
      from = from + 1
    end
    push(group, elements)
  end
end
