/**
 * The Lua scripts with their SHA-1. `deno task lua` generates this file: edit the *.lua files.
 *
 * @module
 */

import type { Script } from "./types.ts";

/** Applies one step to a rate limit, as `advance` in `window.ts` does. See step.lua. */
export const STEP: Script = {
  name: "step",
  sha: "8db00cc16fb1ab5efe81c59c701b8affdbe8c078",
  source:
    "local key = KEYS[1]\nlocal count, max, per = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])\nlocal grain, pause = tonumber(ARGV[4]), tonumber(ARGV[5])\nlocal now\nlocal expiry = redis.pcall('PEXPIRETIME', key)\nif expiry == -2 and count == 0 and pause == 0 then return { 0, max, 0 } end\nif expiry == -2 or expiry == -1 then\nredis.pcall('HDEL', key, '')\nif expiry == -2 then redis.call('HSET', key, 'used', 0) end\nexpiry = redis.pcall('PEXPIRE', key, per + 60000) == 1 and redis.call('PEXPIRETIME', key)\nend\nif type(expiry) == 'number' then\nnow = expiry - redis.call('PTTL', key)\nelse\nlocal time = redis.pcall('TIME')\nif not time[1] then\nif not redis.call('HGET', key, 'last') then redis.pcall('HDEL', key, 'used') end\nreturn redis.error_reply('ERR a shared rate limit cannot read the time: add +time to the ACL of the Redis user')\nend\nnow = time[1] * 1000 + math.floor(time[2] / 1000)\nend\nlocal state = redis.call('HMGET', key, 'first', 'last', 'used', 'paused')\nlocal oldest, last = tonumber(state[1]) or 1, tonumber(state[2]) or 0\nlocal used, paused = tonumber(state[3]) or 0, tonumber(state[4]) or 0\nlocal function entry(at)\nlocal ends, starts = string.match(redis.call('HGET', key, at), '(%d+) (%d+)')\nreturn tonumber(ends), tonumber(starts)\nend\nlocal first = oldest\nwhile first <= last do\nlocal ends, starts = entry(first)\nif ends > now then break end\nfirst, used = first + 1, used - starts\nend\nif pause > 0 then paused = math.max(paused, now + 1 + pause) end\nlocal taken = paused > now and 0 or math.max(0, math.min(count, max - used))\nif taken > 0 or pause > 0 then\nlocal ends, starts, newest = 0, 0, {}\nif first <= last then ends, starts = entry(last) end\nif taken > 0 then\nlocal own = math.ceil((now + 1) / grain) * grain + per\nif own > ends then last, ends, starts = last + 1, own, 0 end\nused, newest = used + taken, { last, string.format('%.0f %.0f', ends, starts + taken) }\nend\nredis.pcall('HDEL', key, '')\nredis.call('HSET', key, 'first', first, 'last', last, 'used', used, 'paused', paused, unpack(newest))\nfor at = oldest, first - 1 do redis.call('HDEL', key, at) end\nredis.call('PEXPIREAT', key, math.max(ends, paused))\nend\nif paused <= now and used < max then return { taken, max - used, 0 } end\nlocal free, unused = paused, max - used\nwhile used >= max do\nlocal ends, starts = entry(first)\nfirst, used, free = first + 1, used - starts, math.max(free, ends)\nend\nreturn { taken, 0, free - now, unused }",
};
