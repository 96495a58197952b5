/**
 * The Lua scripts with their SHA-1. `deno task lua` generates this file: edit the *.lua files.
 *
 * @module
 */

import type { Script } from "../client.ts";

/** Moves the deadline of a reservation forward, never back. See extend.lua. */
export const EXTEND: Script = {
  name: "extend",
  sha: "cdd43ec80cc9a9189ee4455689ba8b5d2bb751c8",
  source:
    "local deadline = redis.call('ZSCORE', KEYS[1], ARGV[1])\nif not deadline then\nreturn 0\nend\nif tonumber(deadline) >= tonumber(ARGV[2]) then\nreturn deadline\nend\nredis.call('ZADD', KEYS[1], ARGV[2], ARGV[1])\nreturn ARGV[2]",
};

/** Names the commands that the user may not run on the keys of a queue. See forbidden.lua. */
export const FORBIDDEN: Script = {
  name: "forbidden",
  sha: "a826ba8fe97ab42de6d5df4ce736f4107243e19e",
  source:
    "if not redis.acl_check_cmd then\nreturn nil\nend\nlocal refused = {}\nfor _, words in ipairs(ARGV) do\nfor _, key in ipairs(KEYS) do\nlocal command = {}\nfor word in string.gmatch(words, '%S+') do\ncommand[#command + 1] = word == 'key' and key or word\nend\nif not redis.acl_check_cmd(unpack(command)) then\nrefused[#refused + 1] = command[1] .. ' ' .. key\nbreak\nend\nend\nend\nreturn refused",
};

/** Writes a record to the dead-letter queue and ends the reservation. See legacy_dead_letter.lua. */
export const LEGACY_DEAD_LETTER: Script = {
  name: "legacy_dead_letter",
  sha: "2a1d5628883bf788441eb9be52cd8eac4b91578d",
  source:
    "local deadline = redis.call('ZSCORE', KEYS[2], ARGV[1])\nif not deadline then\nreturn 0\nend\nlocal function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nredis.call('ZREM', KEYS[2], ARGV[1])\nlocal moved = redis.pcall('RPUSH', KEYS[3], ARGV[2])\nif not failed(moved) then\nmoved = redis.pcall('LREM', KEYS[1], -1, string.sub(ARGV[1], 34))\nif failed(moved) then\nredis.call('RPOP', KEYS[3])\nend\nend\nif failed(moved) then\nredis.call('ZADD', KEYS[2], deadline, ARGV[1])\nreturn moved\nend\nreturn 1",
};

/** Requeues in-flight messages whose deadline never ends. See legacy_requeue.lua. */
export const LEGACY_REQUEUE: Script = {
  name: "legacy_requeue",
  sha: "f27e80424092afed526ff3aee9ba92c3a7cb78f2",
  source:
    "local endless = redis.call('ZRANGEBYSCORE', KEYS[3], '+inf', '+inf', 'LIMIT', 0, ARGV[1])\nlocal function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nlocal function requeue(ready, processing, raw)\nlocal at = redis.call('LPOS', processing, raw)\nif not at then\nreturn redis.call('LLEN', processing)\nend\nredis.call('RPUSH', ready, raw)\nlocal taken = redis.pcall('LREM', processing, 1, raw)\nif failed(taken) then\nredis.call('RPOP', ready)\nerror(taken)\nend\nreturn at\nend\nfor _, member in ipairs(endless) do\nrequeue(KEYS[1], KEYS[2], string.sub(member, 34))\nredis.call('ZREM', KEYS[3], member)\nend\nreturn #endless",
};

/** Requeues in-flight values of consumers that write no deadlines. See legacy_requeue_values.lua. */
export const LEGACY_REQUEUE_VALUES: Script = {
  name: "legacy_requeue_values",
  sha: "2907bab7ce7ec34c9388ab080f1072ae0f126c18",
  source:
    "local function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nlocal function requeue(ready, processing, raw)\nlocal at = redis.call('LPOS', processing, raw)\nif not at then\nreturn redis.call('LLEN', processing)\nend\nredis.call('RPUSH', ready, raw)\nlocal taken = redis.pcall('LREM', processing, 1, raw)\nif failed(taken) then\nredis.call('RPOP', ready)\nerror(taken)\nend\nreturn at\nend\nlocal before = redis.call('LLEN', KEYS[2])\nfor _, raw in ipairs(ARGV) do\nrequeue(KEYS[1], KEYS[2], raw)\nend\nreturn before - redis.call('LLEN', KEYS[2])",
};

/** Settles deliveries and reserves the next jobs, in one call. See legacy_work.lua. */
export const LEGACY_WORK: Script = {
  name: "legacy_work",
  sha: "8fa60aae5b6d6195a683e1d7b17d903cc451650e",
  source:
    "local ready, processing, deadlines = KEYS[1], KEYS[2], KEYS[3]\nlocal function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nlocal MOVED = 1048576\nlocal function pages(from, now, batch, move)\nlocal left = tonumber(batch)\nlocal bounded = left >= 0\nlocal size, bytes = bounded and 1 or 100, 0\nwhile left ~= 0 and bytes < MOVED do\nlocal due = redis.call('ZRANGEBYSCORE', from, '-inf', now, 'LIMIT', 0, size)\nlocal count = #due\nif count == 0 or move(due) or count < size then\nreturn\nend\nif bounded then\nfor i = 1, count do\nbytes = bytes + #due[i]\nend\nleft = left - count\nsize = math.min(2 * size, left, 100)\nend\nend\nend\nlocal function requeue(ready, processing, raw)\nlocal at = redis.call('LPOS', processing, raw)\nif not at then\nreturn redis.call('LLEN', processing)\nend\nredis.call('RPUSH', ready, raw)\nlocal taken = redis.pcall('LREM', processing, 1, raw)\nif failed(taken) then\nredis.call('RPOP', ready)\nerror(taken)\nend\nreturn at\nend\nlocal function head(max, cap)\nlocal jobs = redis.call('LRANGE', ready, 0, 0)\nif not jobs[1] or max == 1 then\nreturn jobs, #jobs\nend\nlocal count, bytes = 1, #jobs[1]\nwhile count < max and bytes < cap do\nlocal room = math.floor((cap - bytes) * count / math.max(bytes, 1)) + 1\nlocal size = math.min(max - count, room, 64)\nlocal page = redis.call('LRANGE', ready, count, count + size - 1)\nlocal got = #page\nfor i = 1, got do\nlocal job = page[i]\nbytes = bytes + #job\nif bytes > cap * 1.25 then\nreturn jobs, count\nend\ncount = count + 1\njobs[count] = job\nend\nif got < size then\nbreak\nend\nend\nreturn jobs, count\nend\nlocal function acknowledge(member)\nlocal removed = redis.pcall('ZREM', deadlines, member)\nif removed ~= 1 then\nreturn removed\nend\nlocal ended = redis.pcall('LREM', processing, -1, string.sub(member, 34))\nif failed(ended) then\nredis.call('ZADD', deadlines, ARGV[2], member)\nreturn ended\nend\nreturn 1\nend\nlocal settles, errors = '', {}\nif ARGV[7] ~= '' then\nlocal function settle(kinds, at, rest, run)\nlocal results, errors = {}, {}\nfor i = 1, #kinds do\nlocal kind = string.sub(kinds, i, i)\nlocal result = run(kind, ARGV[at], ARGV[at + 1], ARGV[at + 2])\nif failed(result) then\nerrors[#errors + 1] = result.err\nresult = 'e'\nend\nresults[i] = result\nat = at + 1 + rest[kind]\nend\nreturn table.concat(results), errors\nend\nlocal function run(kind, member, value)\nif kind == 'a' then\nreturn acknowledge(member)\nend\nlocal deadline = redis.pcall('ZSCORE', deadlines, member)\nif not deadline then\nreturn 0\nend\nif failed(deadline) then\nreturn deadline\nend\nlocal raw = string.sub(member, 34)\nredis.call('ZREM', deadlines, member)\nlocal moved = redis.pcall('RPUSH', ready, kind == 'r' and value or raw)\nif not failed(moved) then\nmoved = redis.pcall('LREM', processing, -1, raw)\nif failed(moved) then\nredis.call('RPOP', ready)\nend\nend\nif failed(moved) then\nredis.call('ZADD', deadlines, deadline, member)\nreturn moved\nend\nreturn 1\nend\nsettles, errors = settle(ARGV[7], 8, { a = 0, u = 0, r = 1 }, run)\nend\nlocal reply = { settles, '', '' }\nlocal max = tonumber(ARGV[1])\nif max < 0 then\nfor _, text in ipairs(errors) do\nreply[#reply + 1] = text\nend\nreturn reply\nend\nlocal SEARCHED = 8388608\nlocal function sweep(now, batch)\nlocal searched = 0\npages(deadlines, now, batch, function(expired)\nfor _, member in ipairs(expired) do\nredis.call('ZREM', deadlines, member)\nif #member >= 34 and string.byte(member, 33) == 58 then\nlocal moved, answer = pcall(requeue, ready, processing, string.sub(member, 34))\nif not moved then\nredis.call('ZADD', deadlines, now, member)\nerror(answer)\nend\nsearched = searched + (answer + 1) * #member\nif searched > SEARCHED and batch ~= '-1' then\nreturn true\nend\nend\nend\nend)\nend\nlocal function reserve()\nsweep(ARGV[2], ARGV[4])\nif max == 0 then\nreturn\nend\nlocal jobs, count = head(max, tonumber(ARGV[5]))\nif count == 0 then\nreturn\nend\nlocal members = {}\nfor i = 1, count do\nmembers[2 * i - 1] = ARGV[3]\nmembers[2 * i] = string.sub(ARGV[6], 32 * i - 31, 32 * i) .. ':' .. jobs[i]\nend\nredis.call('ZADD', deadlines, unpack(members))\nlocal moved\nif count == 1 then\nmoved = redis.pcall('LMOVE', ready, processing, 'LEFT', 'RIGHT')\nelse\nmoved = redis.pcall('RPUSH', processing, unpack(jobs))\nend\nif failed(moved) then\nfor i = 1, count do\nredis.call('ZREM', deadlines, members[2 * i])\nend\nerror(moved)\nend\nif count > 1 then\nlocal trimmed = redis.pcall('LTRIM', ready, count, -1)\nif failed(trimmed) then\nfor i = 1, count do\nredis.call('RPOP', processing)\nredis.call('ZREM', deadlines, members[2 * i])\nend\nerror(trimmed)\nend\nend\nreply[3] = string.rep('l', count)\nfor i = 1, count do\nreply[i + 3] = jobs[i]\nend\nend\nlocal done, problem = pcall(reserve)\nif not done then\nreply = { settles, failed(problem) or tostring(problem), '' }\nend\nfor _, text in ipairs(errors) do\nreply[#reply + 1] = text\nend\nreturn reply",
};

/** Removes messages from the ready list, and leaves the others in order. See remove.lua. */
export const REMOVE: Script = {
  name: "remove",
  sha: "ee25debfc6caeb943a53bd9eca711884d31013c3",
  source:
    "local function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nlocal ready, mark = KEYS[1], ARGV[1]\nlocal found, taken, count, shift, searches = {}, {}, 0, 0, 0\nlocal low, high = math.huge, -1\nlocal length, walked = redis.call('LLEN', ready), 0\nfor i = 2, #ARGV, 2 do\nlocal likely, value = tonumber(ARGV[i]), ARGV[i + 1]\nlocal index = likely + shift\nif index < 0 or taken[index] or redis.call('LINDEX', ready, index) ~= value then\nif searches == 4 then\nbreak\nend\nsearches = searches + 1\nlocal expected = index\nindex = -1\nfor _, at in ipairs(redis.call('LPOS', ready, value, 'COUNT', 0)) do\nif not taken[at] and (index < 0 or math.abs(at - expected) < math.abs(index - expected)) then\nindex = at\nend\nend\nend\nfound[#found + 1] = index\nif index >= 0 then\ntaken[index], count, shift = value, count + 1, index - likely\nlow, high = math.min(low, index), math.max(high, index)\nwalked = walked + math.min(index, length - index)\nif walked > 25000000 then\nbreak\nend\nend\nend\nif count == 0 then\nreturn found\nend\nredis.call('LTRIM', ready, 0, -1)\nlocal fromHead = high < length - low\nfor index in pairs(taken) do\nredis.call('LSET', ready, index, mark)\nend\nlocal removed = redis.pcall('LREM', ready, fromHead and count or -count, mark)\nif failed(removed) then\nfor index, value in pairs(taken) do\nredis.call('LSET', ready, index, value)\nend\nreturn removed\nend\nif KEYS[2] then\nredis.pcall('LTRIM', KEYS[2], count, -1)\nend\nreturn found",
};

/** Counts lists and sorted sets, as they are at one moment. See size.lua. */
export const SIZE: Script = {
  name: "size",
  sha: "6e9155c526d2060ed77473008c943a201918896c",
  source:
    "local counts = {}\nfor i, key in ipairs(KEYS) do\nlocal kind = redis.call('TYPE', key).ok\ncounts[i] = kind == 'none' and 0 or redis.call(kind == 'zset' and 'ZCARD' or 'LLEN', key)\nend\nreturn counts",
};

/** Writes a record to the dead-letter queue and ends the reservation. See zset_dead_letter.lua. */
export const ZSET_DEAD_LETTER: Script = {
  name: "zset_dead_letter",
  sha: "7c819b72b8ff97e583418b6de68d74b56e5ab7b7",
  source:
    "local deadline = redis.call('ZSCORE', KEYS[1], ARGV[1])\nif not deadline then\nreturn 0\nend\nlocal function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nredis.call('ZREM', KEYS[1], ARGV[1])\nlocal written = redis.pcall('RPUSH', KEYS[2], ARGV[2])\nif failed(written) then\nredis.call('ZADD', KEYS[1], deadline, ARGV[1])\nreturn written\nend\nredis.pcall('RPUSH', KEYS[3], '1')\nreturn 1",
};

/** Appends messages to the ready list, with a wake-up token each. See zset_push.lua. */
export const ZSET_PUSH: Script = {
  name: "zset_push",
  sha: "5ab708ef1b2c405f48af58a0187f44e2a642fe51",
  source:
    "local function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nlocal length = redis.call('RPUSH', KEYS[1], unpack(ARGV))\nlocal tokens = {}\nfor i = 1, #ARGV do\ntokens[i] = '1'\nend\nlocal woken = redis.pcall('RPUSH', KEYS[2], unpack(tokens))\nif failed(woken) then\nredis.call('LTRIM', KEYS[1], 0, -1 - #ARGV)\nreturn woken\nend\nreturn length",
};

/** Requeues reserved messages whose deadline never ends. See zset_requeue.lua. */
export const ZSET_REQUEUE: Script = {
  name: "zset_requeue",
  sha: "9d567d67a4b407e22d46b311189e78b613ae2ce8",
  source:
    "local endless = redis.call('ZRANGEBYSCORE', KEYS[2], '+inf', '+inf', 'LIMIT', 0, ARGV[1])\nfor _, member in ipairs(endless) do\nredis.call('RPUSH', KEYS[3], '1')\nredis.call('RPUSH', KEYS[1], member)\nredis.call('ZREM', KEYS[2], member)\nend\nreturn #endless",
};

/** Settles deliveries and reserves the next jobs, in one call. See zset_work.lua. */
export const ZSET_WORK: Script = {
  name: "zset_work",
  sha: "75997ea9722dc300250f074c3688499ee3510c4f",
  source:
    "local ready, reserved, notify = KEYS[1], KEYS[2], KEYS[3]\nlocal delayed, scratch = KEYS[4], KEYS[5]\nlocal function failed(reply)\nreturn type(reply) == 'table' and reply.err or false\nend\nlocal MOVED = 1048576\nlocal function pages(from, now, batch, move)\nlocal left = tonumber(batch)\nlocal bounded = left >= 0\nlocal size, bytes = bounded and 1 or 100, 0\nwhile left ~= 0 and bytes < MOVED do\nlocal due = redis.call('ZRANGEBYSCORE', from, '-inf', now, 'LIMIT', 0, size)\nlocal count = #due\nif count == 0 or move(due) or count < size then\nreturn\nend\nif bounded then\nfor i = 1, count do\nbytes = bytes + #due[i]\nend\nleft = left - count\nsize = math.min(2 * size, left, 100)\nend\nend\nend\nlocal function migrate(from, now, batch)\nif redis.call('ZCOUNT', from, '-inf', now) == 0 then\nreturn\nend\npages(from, now, batch, function(due)\nlocal count = #due\nlocal tokens = {}\nfor i = 1, count do\ntokens[i] = '1'\nend\nredis.call('RPUSH', notify, unpack(tokens))\nredis.call('RPUSH', ready, unpack(due))\nlocal removed = redis.pcall('ZREMRANGEBYRANK', from, 0, count - 1)\nif failed(removed) then\nredis.call('LTRIM', ready, 0, -count - 1)\nerror(removed)\nend\nend)\nend\nlocal LARGE = 2048\nlocal function exchanged(job, keep, rest)\nif keep < LARGE then\nreturn struct.pack('c' .. keep .. 'c0', job, rest)\nend\nlocal made, member = false, nil\npcall(function()\nredis.set_repl(redis.REPL_NONE)\nmade = redis.call('SET', scratch, job, 'NX')\nif made then\nredis.call('SETRANGE', scratch, keep, rest)\nmember = redis.call('GETDEL', scratch)\nend\nend)\nif made and not member then\nredis.pcall('SET', scratch, '', 'PX', 1)\nend\npcall(redis.set_repl, redis.REPL_ALL)\nreturn member or string.sub(job, 1, keep) .. rest\nend\nlocal function raise(job, mode)\nif mode == 'keep' then\nreturn job, 'k'\nend\nif mode == 'splice' then\nlocal digit = string.byte(job, -2)\nif digit and digit >= 48 and digit < 57 and string.sub(job, -14, -3) == ',\"attempts\":'\nand string.byte(job, -1) == 125\nthen\nreturn exchanged(job, #job - 2, string.char(digit + 1, 125)), 's'\nend\nlocal digits = string.match(string.sub(job, -28), ',\"attempts\":([1-9]%d*)}$')\nif digits and #digits < 16 then\nreturn exchanged(job, #job - 1 - #digits, string.format('%.0f}', digits + 1)), 's'\nend\nend\nlocal done, member = pcall(function()\nlocal decoded = cjson.decode(job)\nif type(decoded.attempts) ~= 'number' then\nerror('attempts is no number')\nend\ndecoded.attempts = decoded.attempts + 1\nreturn cjson.encode(decoded)\nend)\nif done and member ~= job then\nreturn member, 'c'\nend\nreturn job, 'p'\nend\nlocal settles, errors = '', {}\nif ARGV[8] ~= '' then\nlocal function settle(kinds, at, rest, run)\nlocal results, errors = {}, {}\nfor i = 1, #kinds do\nlocal kind = string.sub(kinds, i, i)\nlocal result = run(kind, ARGV[at], ARGV[at + 1], ARGV[at + 2])\nif failed(result) then\nerrors[#errors + 1] = result.err\nresult = 'e'\nend\nresults[i] = result\nat = at + 1 + rest[kind]\nend\nreturn table.concat(results), errors\nend\nlocal function run(kind, member, score, payload)\nif kind == 'a' then\nreturn redis.pcall('ZREM', reserved, member)\nend\nlocal deadline = redis.pcall('ZSCORE', reserved, member)\nif not deadline then\nreturn 0\nend\nif failed(deadline) then\nreturn deadline\nend\nredis.call('ZREM', reserved, member)\nlocal added = redis.pcall('ZADD', delayed, score, payload)\nif failed(added) then\nredis.call('ZADD', reserved, deadline, member)\nreturn added\nend\nreturn 1\nend\nsettles, errors = settle(ARGV[8], 9, { a = 0, r = 2 }, run)\nend\nlocal reply = { settles, '', '' }\nlocal max = tonumber(ARGV[1])\nif max < 0 then\nfor _, text in ipairs(errors) do\nreply[#reply + 1] = text\nend\nreturn reply\nend\nlocal function reserve()\nmigrate(delayed, ARGV[2], ARGV[4])\nif ARGV[5] == '1' then\nmigrate(reserved, ARGV[2], ARGV[4])\nend\nif max == 1 then\nlocal job = redis.call('LINDEX', ready, 0)\nif job then\nlocal member, kind = raise(job, ARGV[7])\nredis.call('ZADD', reserved, ARGV[3], member)\nlocal taken = redis.pcall('LTRIM', ready, 1, -1)\nif failed(taken) then\nredis.call('ZREM', reserved, member)\nerror(taken)\nend\nredis.pcall('LPOP', notify)\nreply[3] = kind\nreply[4] = kind == 'c' and job or member\nreply[5] = kind == 'c' and member or nil\nend\nreturn\nend\nif max == 0 then\nreturn\nend\nlocal function head(max, cap)\nlocal jobs = redis.call('LRANGE', ready, 0, 0)\nif not jobs[1] or max == 1 then\nreturn jobs, #jobs\nend\nlocal count, bytes = 1, #jobs[1]\nwhile count < max and bytes < cap do\nlocal room = math.floor((cap - bytes) * count / math.max(bytes, 1)) + 1\nlocal size = math.min(max - count, room, 64)\nlocal page = redis.call('LRANGE', ready, count, count + size - 1)\nlocal got = #page\nfor i = 1, got do\nlocal job = page[i]\nbytes = bytes + #job\nif bytes > cap * 1.25 then\nreturn jobs, count\nend\ncount = count + 1\njobs[count] = job\nend\nif got < size then\nbreak\nend\nend\nreturn jobs, count\nend\nlocal jobs, count = head(max, tonumber(ARGV[6]))\nif count == 0 then\nreturn\nend\nlocal kinds, members = {}, {}\nfor i = 1, count do\nlocal job = jobs[i]\nlocal member, kind = raise(job, ARGV[7])\nkinds[i] = kind\nmembers[2 * i - 1] = ARGV[3]\nmembers[2 * i] = member\nif kind == 'c' then\nreply[#reply + 1] = job\nend\nreply[#reply + 1] = member\nend\nredis.call('ZADD', reserved, unpack(members))\nlocal taken = redis.pcall('LTRIM', ready, count, -1)\nif failed(taken) then\nfor i = 1, count do\nredis.call('ZREM', reserved, members[2 * i])\nend\nerror(taken)\nend\nredis.pcall('LTRIM', notify, count, -1)\nreply[3] = table.concat(kinds)\nend\nlocal done, problem = pcall(reserve)\nif not done then\nreply = { settles, failed(problem) or tostring(problem), '' }\nend\nfor _, text in ipairs(errors) do\nreply[#reply + 1] = text\nend\nreturn reply",
};
