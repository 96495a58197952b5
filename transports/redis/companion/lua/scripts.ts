/**
 * The Lua scripts with their SHA-1. `deno task lua` generates this file: edit the *.lua files.
 *
 * @module
 */

import type { Script } from "../../client.ts";

/** Removes a timer, unless a worker has claimed it. See cancel.lua. */
export const CANCEL: Script = {
  name: "cancel",
  sha: "4e7307e2ca8a4266c0c3adc5388339eb9eee2f67",
  source:
    "local timers, claimed, queues = KEYS[1], KEYS[2], KEYS[3]\nlocal first = #KEYS - 2\nlocal lines = {}\nfor i = 1, first - 1 do\nlines[ARGV[i]] = KEYS[i + 3]\nend\nlocal function queue_of(record)\nreturn cjson.decode(string.sub(record, 1, string.find(record, '\\n', 1, true)))[1]\nend\nlocal id = ARGV[first]\nlocal record = redis.call('HGET', timers, id)\nif not record or redis.call('SISMEMBER', claimed, id) == 1 then\nreturn 0\nend\nlocal own = queue_of(record)\nif not lines[own] then\nreturn { own }\nend\nredis.call('HDEL', timers, id)\nredis.call('ZREM', lines[own], id)\nfor queue, line in pairs(lines) do\nif redis.call('EXISTS', line) == 0 then\nredis.call('SREM', queues, queue)\nend\nend\nreturn 1",
};

/** Adds to counters or removes them. See change.lua. */
export const CHANGE: Script = {
  name: "change",
  sha: "e23bbca11d1ac54c20257eec8a9e985e5a441d72",
  source:
    "redis.pcall('PEXPIRE', KEYS[1], ARGV[1])\nlocal values = {}\nfor i, key in ipairs(KEYS) do\nlocal by = ARGV[i + 1]\nvalues[i] = by == '' and 0 or math.max(0, redis.call('INCRBY', key, by))\nif values[i] == 0 then\nredis.call('DEL', key)\nelse\nredis.call('PEXPIRE', key, ARGV[1])\nend\nend\nreturn values",
};

/** Claims due timers, and sets their due time to the end of the lease. See claim.lua. */
export const CLAIM: Script = {
  name: "claim",
  sha: "fc19e452f4a5f531168edfdd02b849fc7bbddf9f",
  source:
    "local timers, claimed, queues = KEYS[1], KEYS[2], KEYS[3]\nlocal first = #KEYS - 2\nlocal lines = {}\nfor i = 1, first - 1 do\nlines[ARGV[i]] = KEYS[i + 3]\nend\nlocal now, lease = ARGV[first], ARGV[first + 1]\nlocal left, room = tonumber(ARGV[first + 2]), tonumber(ARGV[first + 3])\nlocal reply = { '' }\nfor i = 4, #KEYS do\nlocal line = KEYS[i]\nlocal earliest = redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2]\nlocal is_due = earliest and tonumber(earliest) <= tonumber(now)\nlocal due = is_due and left > 0 and room > 0 and redis.call('ZRANGEBYSCORE', line, '-inf', now, 'LIMIT', 0, left) or {}\nif due[1] then\nredis.call('SREM', claimed, due[1])\nend\nfor _, id in ipairs(due) do\nif room <= 0 then\nbreak\nend\nlocal record = redis.call('HGET', timers, id)\nif record then\nredis.call('SADD', claimed, id)\nredis.call('ZADD', line, lease, id)\nreply[#reply + 1] = id\nreply[#reply + 1] = record\nleft = left - 1\nroom = room - #record + string.find(record, '\\n', 1, true)\nelse\nredis.call('ZREM', line, id)\nend\nend\nif due[1] then\nearliest = redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2]\nend\nif earliest and (reply[1] == '' or tonumber(earliest) < tonumber(reply[1])) then\nreply[1] = earliest\nend\nend\nreturn reply",
};

/** Counts the timers of several queues. See count.lua. */
export const COUNT: Script = {
  name: "count",
  sha: "727e5e5f417f187159ac0ca4a98394d7a9288b64",
  source:
    "local reply = {}\nfor i, line in ipairs(KEYS) do\nlocal count = redis.call('ZCARD', line)\nreply[2 * i - 1] = count\nreply[2 * i] = count > 0 and redis.call('ZRANGE', line, 0, 0, 'WITHSCORES')[2] or ''\nend\nreturn reply",
};

/** Reads timers by id, and stops after the one with which their data reaches a size. See find.lua. */
export const FIND: Script = {
  name: "find",
  sha: "c6b35461b1017c5339a6600b005226d64ba3ce47",
  source:
    "local IDS_PER_READ = 8\nlocal reply, count, room = {}, 0, tonumber(ARGV[1])\nfor from = 2, #ARGV, IDS_PER_READ do\nlocal records = redis.call('HMGET', KEYS[1], unpack(ARGV, from, math.min(from + IDS_PER_READ - 1, #ARGV)))\nfor i = 1, #records do\nlocal record = records[i]\ncount = count + 1\nreply[count] = record\nif record then\nroom = room - #record + (string.find(record, '\\n', 1, true) or 0)\nif room <= 0 then\nreturn reply\nend\nend\nend\nend\nreturn reply",
};

/** Reads a page of a queue's timers, ordered by due time and then id. See list.lua. */
export const LIST: Script = {
  name: "list",
  sha: "300fe8fd68c19bff0e69e9034401940bdefa7576",
  source:
    "local function is_behind(one, other)\nfor i = 1, math.min(#one, #other) do\nlocal difference = string.byte(one, i) - string.byte(other, i)\nif difference ~= 0 then\nreturn difference > 0\nend\nend\nreturn #one > #other\nend\nlocal back = tonumber(ARGV[1]) < 0\nlocal size = redis.call('ZCARD', KEYS[2])\nlocal low = back and size or 0\nif ARGV[3] then\nlow = redis.call('ZCOUNT', KEYS[2], '-inf', '(' .. ARGV[3])\nlocal high = redis.call('ZCOUNT', KEYS[2], '-inf', ARGV[3])\nwhile low < high do\nlocal middle = math.floor((low + high) / 2)\nlocal id = redis.call('ZRANGE', KEYS[2], middle, middle)[1]\nif is_behind(id, ARGV[4]) or (back and id == ARGV[4]) then\nhigh = middle\nelse\nlow = middle + 1\nend\nend\nend\nlocal last = math.min(low + ARGV[1], size) - 1\nif back then\nlow, last = math.max(last + 1, 0), low - 1\nend\nlocal found = last < low and {} or redis.call('ZRANGE', KEYS[2], low, last, 'WITHSCORES')\nlocal reply = {}\nlocal room = tonumber(ARGV[2])\nfor n = 1, #found, 2 do\nlocal i = back and #found - n or n\nlocal record = redis.call('HGET', KEYS[1], found[i])\nif record then\nreply[#reply + 1] = found[i]\nreply[#reply + 1] = found[i + 1]\nreply[#reply + 1] = record\nroom = room - (#record - string.find(record, '\\n', 1, true))\nif room <= 0 then\nbreak\nend\nend\nend\nreturn reply",
};

/** Returns the server's time in Unix milliseconds. See now.lua. */
export const NOW: Script = {
  name: "now",
  sha: "3c5bc0e011b83e93b797de583a99f95600fab171",
  source:
    "local ends = redis.pcall('PEXPIRETIME', KEYS[1])\nif type(ends) == 'number' and ends > 0 then\nreturn ends - redis.call('PTTL', KEYS[1])\nend\nlocal time = redis.call('TIME')\nreturn time[1] * 1000 + math.floor(time[2] / 1000)",
};

/** Pauses or resumes a queue. See pause.lua. */
export const PAUSE: Script = {
  name: "pause",
  sha: "05df2b79ef932708ed32c10c30a8fc588f9c59ee",
  source:
    "local had = redis.call('HDEL', KEYS[1], ARGV[1])\nif ARGV[2] then\nredis.call('HSET', KEYS[1], ARGV[1], ARGV[2])\nend\nreturn had",
};

/** Stores timers, replacing any that have the same id, and appends messages to the broker's queues. See put.lua. */
export const PUT: Script = {
  name: "put",
  sha: "17d718dbd9d3d5a58979d9eff0f412035f6a2d00",
  source:
    "local line_key_count = #KEYS - tonumber(ARGV[#ARGV])\nlocal lists = { unpack(KEYS, line_key_count + 1) }\nlocal KEYS = { unpack(KEYS, 1, line_key_count) }\nlocal timers, claimed, queues = KEYS[1], KEYS[2], KEYS[3]\nlocal first = #KEYS - 2\nlocal lines = {}\nfor i = 1, first - 1 do\nlines[ARGV[i]] = KEYS[i + 3]\nend\nlocal function queue_of(record)\nreturn cjson.decode(string.sub(record, 1, string.find(record, '\\n', 1, true)))[1]\nend\nlocal function wake(key, count)\nif not key then\nreturn\nend\nlocal tokens = {}\nfor i = 1, count do\ntokens[i] = '1'\nend\nredis.pcall('RPUSH', key, unpack(tokens))\nend\nlocal MAX_PER_PUSH = 1000\nlocal has_pushed = false\nlocal function push(group, elements)\nlocal ready = lists[group[1]]\nfor start = 1, #elements, MAX_PER_PUSH do\nlocal stop = math.min(start + MAX_PER_PUSH - 1, #elements)\nredis.call('RPUSH', ready, unpack(elements, start, stop))\nhas_pushed = true\nwake(lists[group[2]], stop - start + 1)\nend\nfor _ = 1, group[3] and #elements or 0 do\nredis.pcall('LMOVE', ready, ready, 'RIGHT', 'LEFT')\nend\nend\nlocal function push_all(groups, from, is_applied)\nfor _, group in ipairs(groups) do\nlocal elements = {}\nfor _, condition in ipairs(group[4]) do\nif is_applied[condition] then\nelements[#elements + 1] = ARGV[from]\nend\nfrom = from + 1\nend\npush(group, elements)\nend\nend\nlocal function is_free_or_alike(record, body_start)\nif not record then\nreturn true\nend\nlocal header_end = string.find(record, '\\n', string.find(record, '\\n', 1, true) + 1, true)\nreturn header_end ~= nil and string.sub(record, header_end + 1, header_end + #body_start) == body_start\nend\nlocal is_replace, fields, from = ARGV[first + 3] == 'replace', cjson.decode(ARGV[first + 4]), 1\nlocal conditions, new_timers = fields[1], fields[2]\nlocal ID, QUEUE, DUE, RECORD, LENGTH = 1, 2, 3, 4, 5\nfor _, timer in ipairs(new_timers) do\ntimer[RECORD] = timer[RECORD] .. string.sub(ARGV[first + 5], from, from + timer[LENGTH] - 1)\nfrom = from + timer[LENGTH]\nend\nlocal held, is_applied, skipped, records, place = {}, {}, {}, {}, 1\nfor _, condition in ipairs(conditions) do\nlocal timer, expected, count = new_timers[place], condition[2], condition[3]\nlocal id = is_replace and timer[ID] or condition[1]\nlocal record, other, holds = redis.call('HGET', timers, id), false, false\nrecords[id] = record\nif is_replace then\nother = redis.call('HGET', timers, condition[1])\nholds = is_free_or_alike(record, expected) and is_free_or_alike(other, expected)\nelse\nholds = expected == (record and string.sub(record, 1, string.find(record, '\\n', 1, true)) or '')\nend\nlocal is_resent = count > 0 and timer[ID] == id and record == timer[RECORD]\nlocal digit = (holds or is_resent) and '1' or '0'\nheld[#held + 1] = is_replace and { digit, record or '', other or '' } or digit\nis_applied[#held] = holds\nfor _ = 1, count do\nskipped[place] = not holds\nplace = place + 1\nend\nend\nlocal before, needed, written = {}, {}, {}\nfor at, timer in ipairs(new_timers) do\nif not skipped[at] then\nwritten[#written + 1] = at\nend\nlocal record = records[timer[ID]]\nif record == nil then\nrecord = redis.call('HGET', timers, timer[ID])\nend\nif record then\nbefore[at] = queue_of(record)\nif not lines[before[at]] then\nneeded[#needed + 1] = before[at]\nend\nend\nend\nif #needed > 0 then\nreturn needed\nend\nfor _, line in pairs(lines) do\nredis.call('ZCARD', line)\nend\nfor _, group in ipairs(fields[3]) do\nredis.call('LLEN', lists[group[1]])\nend\nif ARGV[first] == '1' then\nredis.pcall('SREM', claimed, '')\nend\nlocal function describe(problem)\nreturn type(problem) == 'table' and problem.err or tostring(problem)\nend\nif #lists > 0 and redis.acl_check_cmd then\nif not (redis.acl_check_cmd('ZADD', KEYS[4], '0', '') and redis.acl_check_cmd('HSET', timers, '', '')) then\nreturn redis.error_reply('NOPERM this user may not run ZADD or HSET')\nend\nelseif #lists > 0 then\nredis.call('ZADD', KEYS[4], 'XX', '0', '')\nredis.call('HSET', timers, '', '')\nredis.pcall('HDEL', timers, '')\nend\nfor i = 1, first - 1 do\nredis.call('SADD', queues, ARGV[i])\nend\nlocal is_ready, obstacle = pcall(push_all, fields[3], first + 6, is_applied)\nif not is_ready then\nreturn redis.error_reply((has_pushed and 'PARTLY ' or '') .. describe(obstacle))\nend\nif #written == 0 and ARGV[first + 1] == '1' then\nredis.call('SREM', claimed, '')\nredis.call('SADD', claimed, '')\nredis.call('SREM', claimed, '')\nend\nlocal done, problem = pcall(function()\nlocal may_be_claimed = next(before) and redis.call('EXISTS', claimed) == 1\nfor _, at in ipairs(written) do\nlocal timer = new_timers[at]\nlocal id, line = timer[ID], KEYS[3 + timer[QUEUE]]\nlocal is_deleted = timer[RECORD] == ''\nif is_deleted then\nredis.call('HDEL', timers, id)\nelse\nredis.call('ZADD', line, timer[DUE], id)\nredis.call('HSET', timers, id, timer[RECORD])\nend\nif before[at] and may_be_claimed then\nredis.call('SREM', claimed, id)\nend\nif before[at] and (is_deleted or lines[before[at]] ~= line) then\nredis.call('ZREM', lines[before[at]], id)\nend\nend\nfor queue, line in pairs(lines) do\nif redis.call('EXISTS', line) == 0 then\nredis.call('SREM', queues, queue)\nend\nend\nend)\nif not done then\nreturn redis.error_reply('PARTLY ' .. describe(problem))\nend\nreturn is_replace and held or table.concat(held)",
};

/** Runs a read command on one key. See read.lua. */
export const READ: Script = {
  name: "read",
  sha: "e37f7037162793f02adfba24e985e272b5b6e79c",
  source: "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))",
};

/** Stores a worker's status (its row), and adds its message counts to the per-minute totals. See report.lua. */
export const REPORT: Script = {
  name: "report",
  sha: "0bf2fda36697166491e495554024c26d9fefdd00",
  source:
    "local rows, ends = KEYS[1], KEYS[2]\nlocal id, life = ARGV[1], ARGV[6]\nredis.call('ZREM', ends, id)\nfor _, expired in ipairs(redis.call('ZRANGEBYSCORE', ends, '-inf', ARGV[4], 'LIMIT', 0, 100)) do\nredis.call('HDEL', rows, expired)\nredis.call('ZREM', ends, expired)\nend\nif ARGV[3] == '' then\nredis.call('HDEL', rows, id)\nelse\nredis.call('HSET', rows, id, ARGV[2])\nredis.call('ZADD', ends, ARGV[3], id)\nredis.call('PEXPIRE', rows, life)\nredis.call('PEXPIRE', ends, life)\nend\nfor i = 4, #KEYS do\nlocal minutes, at = KEYS[i], 3 * i - 5\nlocal minute = ARGV[at]\nlocal before = redis.call('ZRANGEBYSCORE', minutes, minute, minute)[1]\nlocal handled, failed = string.match(before or '0 0 0', ' (%d+) (%d+)$')\nredis.call('ZREMRANGEBYSCORE', minutes, minute, minute)\nredis.call('ZADD', minutes, minute, string.format('%s %.0f %.0f', minute, handled + ARGV[at + 1], failed + ARGV[at + 2]))\nredis.call('ZREMRANGEBYSCORE', minutes, '-inf', '(' .. ARGV[5])\nredis.call('PEXPIRE', minutes, life)\nend\nreturn redis.call('HKEYS', KEYS[3])",
};

/** Removes or postpones timers, except those whose version has changed. See settle.lua. */
export const SETTLE: Script = {
  name: "settle",
  sha: "f65bfe182a395223e17b67b8cdffc2f1b8f56b7b",
  source:
    "local timers, claimed, queues = KEYS[1], KEYS[2], KEYS[3]\nlocal first = #KEYS - 2\nlocal lines = {}\nfor i = 1, first - 1 do\nlines[ARGV[i]] = KEYS[i + 3]\nend\nlocal due = ARGV[first]\nif due ~= '' then\nredis.pcall('SREM', claimed, '')\nend\nlocal batch, index = cjson.decode(ARGV[first + 1]), 0\nfor head in string.gmatch(ARGV[first + 2], '[^\\n]*\\n') do\nindex = index + 1\nlocal timer = batch[index]\nlocal id, line, was_sent = timer[1], KEYS[3 + timer[2]], timer[3]\nlocal record = redis.call('HGET', timers, id)\nif record and string.sub(record, 1, #head) == head then\nif due == '' then\nlocal was_claimed = redis.call('SREM', claimed, id) == 1\nif was_claimed or not was_sent then\nredis.call('HDEL', timers, id)\nredis.call('ZREM', line, id)\nend\nelse\nredis.call('ZADD', line, due, id)\nend\nend\nend\nfor queue, line in pairs(lines) do\nif redis.call('EXISTS', line) == 0 then\nredis.call('SREM', queues, queue)\nend\nend\nreturn 1",
};

/** Takes rate limit windows off the list of release 0.20.0, which stores them without an expiry. See sweep.lua. */
export const SWEEP: Script = {
  name: "sweep",
  sha: "0f768105adbba460d848c55eec3bb010f715cac1",
  source:
    "for i = 2, #KEYS do\nlocal ends = redis.call('ZSCORE', KEYS[1], ARGV[i - 1])\nif ends and redis.call('PTTL', KEYS[i]) == -1 then\nredis.call('PEXPIREAT', KEYS[i], string.format('%.0f', tonumber(ends)))\nend\nend\nreturn redis.call('ZREM', KEYS[1], unpack(ARGV))",
};

/** Returns the workers' status rows that have not expired. See workers.lua. */
export const WORKERS: Script = {
  name: "workers",
  sha: "7925e684180c94a9fa47a6e581a16f6e46bce9fa",
  source:
    "local reply = {}\nfor _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], '(' .. ARGV[1], '+inf')) do\nreply[#reply + 1] = redis.call('HGET', KEYS[1], id) or nil\nend\nreturn reply",
};
