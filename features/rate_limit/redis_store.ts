/**
 * The rate limit store for Redis and Valkey. Each limit is one hash, which one script updates
 * atomically. It counts _starts_, or permissions for one message to begin; see `window.ts`.
 *
 * @module
 */

import {
  createCommandSender,
  parseInteger,
  type RedisStoreClient,
} from "../idempotency/redis_client.ts";
import { type RateLimitStore, withUnused } from "../../runtime/api/rate_limit_store.ts";
import { checkOptions, namePart } from "../../internal/util/option_checks.ts";
import { createStore } from "./step.ts";

/** Options of {@linkcode redisRateLimitStore}. */
export interface RedisRateLimitStoreOptions {
  /**
   * The prefix of a key. Workers share a limit when they have the same prefix.
   *
   * @default {"bq:rate:"}
   */
  readonly prefix?: string;
}

const DEFAULT_PREFIX = "bq:rate:";

/**
 * The Lua equivalent of `advance` in `window.ts`. It reads only the entries that it needs.
 *
 * KEYS[1] is a hash. The fields numbered `first` to `last` are the entries, each of the form
 * "<expiry in ms> <starts>". `used` is the sum of their starts, and `paused` is when a pause ends.
 * ARGV holds the `Step`: count, max, perMs, grainMs, pauseMs. The script returns the grant's
 * `taken`, `left` and `waitMs`. If `left` is 0, it adds the starts that remain for after a pause.
 *
 * One HSET makes the whole change. A full server refuses only a script's first write, so an HDEL
 * that deletes nothing goes before the HSET.
 */
const STEP_SCRIPT = `
local key = KEYS[1]
local count, max, per = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local grain, pause = tonumber(ARGV[4]), tonumber(ARGV[5])
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local state = redis.call('HMGET', key, 'first', 'last', 'used', 'paused')
local oldest, last = tonumber(state[1]) or 1, tonumber(state[2]) or 0
local used, paused = tonumber(state[3]) or 0, tonumber(state[4]) or 0
local function entry(at)
  local ends, starts = string.match(redis.call('HGET', key, at), '(%d+) (%d+)')
  return tonumber(ends), tonumber(starts)
end

local first = oldest
while first <= last do
  local ends, starts = entry(first)
  if ends > now then break end
  first, used = first + 1, used - starts
end
if pause > 0 then paused = math.max(paused, now + 1 + pause) end
local taken = paused > now and 0 or math.max(0, math.min(count, max - used))

if taken > 0 or pause > 0 then
  local ends, starts, newest = 0, 0, {}
  if first <= last then ends, starts = entry(last) end
  if taken > 0 then
    local own = math.ceil((now + 1) / grain) * grain + per
    if own > ends then last, ends, starts = last + 1, own, 0 end
    used, newest = used + taken, { last, string.format('%.0f %.0f', ends, starts + taken) }
  end
  redis.pcall('HDEL', key, '')
  redis.call('HSET', key, 'first', first, 'last', last, 'used', used, 'paused', paused, unpack(newest))
  for at = oldest, first - 1 do redis.call('HDEL', key, at) end
  redis.call('PEXPIREAT', key, math.max(ends, paused))
end

if paused <= now and used < max then return { taken, max - used, 0 } end
local free, unused = paused, max - used
while used >= max do
  local ends, starts = entry(first)
  first, used, free = first + 1, used - starts, math.max(free, ends)
end
return { taken, 0, free - now, unused }`;

/**
 * Counts message starts for rate limits in Redis, by the server's clock. Each limit's name has one
 * key, which expires when its last start no longer counts.
 *
 * @param client The client, or a function that sends a command. The store never closes it.
 * @param options How keys are named.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for an unsupported client or an invalid option.
 *
 * @example A limit over ioredis
 * ```ts ignore
 * import { Redis } from "ioredis";
 * import { redisRateLimitStore } from "@bq/core/rate-limit";
 *
 * await bq.run({ rateLimit: { max: 100, perMs: 1_000, store: redisRateLimitStore(new Redis()) } });
 * ```
 */
export function redisRateLimitStore(
  client: RedisStoreClient,
  options: RedisRateLimitStoreOptions = {},
): Required<RateLimitStore> {
  const send = createCommandSender(client);
  const { prefix = DEFAULT_PREFIX } = checkOptions(options, { prefix: namePart });
  return createStore(async (name, { count, max, perMs, grainMs, pauseMs }) => {
    const key = prefix + name;
    const args = [count, max, perMs, grainMs, pauseMs].map(String);
    const reply = await send(["EVAL", STEP_SCRIPT, "1", key, ...args], key);
    const [taken, left, waitMs, unused = 0]: unknown[] = Array.isArray(reply) ? reply : [];
    const grant = {
      taken: parseInteger(taken),
      left: parseInteger(left),
      waitMs: parseInteger(waitMs),
    };
    return withUnused(grant, parseInteger(unused));
  });
}
