-- Unpacks the leading keys and arguments of every script that changes timers. A queue's "line" is
-- its sorted set of timer ids, scored by due time. `lines` maps a queue's name to that key.
-- KEYS    1 hash of timers, 2 set of claimed ids, 3 set of queues, then each queue's line
-- ARGV    the names of those queues, then the script's own arguments, starting at index `first`
local timers, claimed, queues = KEYS[1], KEYS[2], KEYS[3]
local first = #KEYS - 2
local lines = {}
for i = 1, first - 1 do
  lines[ARGV[i]] = KEYS[i + 3]
end
