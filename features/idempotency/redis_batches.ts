/**
 * The Lua scripts with which `redisStore` writes claims and marks, and the batching of those writes
 * into one script call. A key holds `claim:<token>` while its message is being handled (a _claim_),
 * and afterwards a _mark_: a nine-digit _consumer_ number (`identity.ts`), or `1` if there is none.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import { type Batcher, createBatcher, type Write } from "./batches.ts";
import { parseInteger, type RedisCommand } from "./redis_client.ts";

/** Precedes the token in a claim's value, so that a claim cannot be mistaken for a mark. */
export const CLAIM_PREFIX = "claim:";

export function markValue(consumer: number | undefined): string {
  return String(consumer ?? 1);
}

/**
 * A Lua function that sets a key even if the server has reached `maxmemory`, and returns true in
 * that case. A full server refuses only a script's first write, and only if that write needs
 * memory. So after an out-of-memory error, the function makes a `DEL` the first write.
 */
export const SET_FUNCTION = `
local function set(key, ...)
  local problem = redis.pcall('SET', key, ...).err
  if not problem then return end
  if string.find(problem, 'OOM ', 1, true) then redis.pcall('DEL', key) end
  redis.call('SET', key, ...)
  return true
end`;

/**
 * The reply to a write is one integer. Besides the codes in this table, a claim can return:
 * - 0 or more, if another claim holds the id: the milliseconds until that claim expires.
 * - A consumer's number, negated, if the id has a mark that names that consumer.
 */
export const REPLY = {
  /** The mark was written, or a claim found a mark that names no consumer. */
  marked: -1,
  claimed: -2,
  /** A write in a batch raised an error. The caller resends it individually. */
  failed: -3,
  /** The claim or mark was written, although the server is full. */
  writtenWhileFull: -4,
} as const;

const CONSUMER_DIGITS = 9;

/** A client may resend a claim whose reply was lost, so a claim that finds its own token succeeds. */
const CLAIM_FUNCTION = `${SET_FUNCTION}
local function claim(key, value, ms)
  local stored = redis.call('GET', key)
  if not stored or stored == value then
    return set(key, value, 'PX', ms) and ${REPLY.writtenWhileFull} or ${REPLY.claimed}
  end
  local names_consumer = #stored == ${CONSUMER_DIGITS} and string.find(stored, '^[1-9]%d+$')
  if names_consumer then return -tonumber(stored) end
  if string.sub(stored, 1, ${CLAIM_PREFIX.length}) ~= '${CLAIM_PREFIX}' then return ${REPLY.marked} end
  return math.max(0, redis.call('PTTL', key))
end`;

/** Claims an id. KEYS: the id's key. ARGV: the claim's value, the lease in ms. See `REPLY`. */
export const CLAIM_SCRIPT: string = `${CLAIM_FUNCTION}
return claim(KEYS[1], ARGV[1], ARGV[2])`;

/**
 * Writes claims and marks. KEYS: one per write. ARGV: for each key, its value and its lifetime in
 * ms ('' for forever). Returns one reply for each key (see `REPLY`).
 */
const BATCH_SCRIPT = `${CLAIM_FUNCTION}
local function write(key, value, ms)
  if string.sub(value, 1, ${CLAIM_PREFIX.length}) == '${CLAIM_PREFIX}' then return claim(key, value, ms) end
  if ms == '' then return set(key, value) and ${REPLY.writtenWhileFull} or ${REPLY.marked} end
  return set(key, value, 'PX', ms) and ${REPLY.writtenWhileFull} or ${REPLY.marked}
end
local results = {}
for n, key in ipairs(KEYS) do
  local ok, result = pcall(write, key, ARGV[2 * n - 1], ARGV[2 * n])
  results[n] = ok and result or ${REPLY.failed}
end
return results`;

/** Returns 1 if the server that runs the script has all of KEYS, and otherwise 0. */
const PROBE_SCRIPT = `
for _, key in ipairs(KEYS) do if not redis.call('GET', key) then return 0 end end
return 1`;
const PROBE_KEY_COUNT = 32;
/**
 * Number of marks to let pass before a failed probe (see `RedisBatches`) is repeated. It may have
 * failed because of an outage or an expired mark, rather than sharding.
 */
const MARKS_BETWEEN_PROBES = 1_000;

/**
 * While fewer calls than this are in flight, claims are sent before the event-loop turn ends. Tuned
 * on the benchmark `typed, and all three` with 10 waiting handlers: more calls only cost CPU time.
 */
const MAX_EARLY_CALLS = 2;

/**
 * Batches a store's writes once all keys are known to be on one server.
 *
 * A proxy may shard keys across servers, yet send a whole script to the server of its first key. So
 * marks are written individually at first, and batching starts only after a _probe_: one script
 * that finds `PROBE_KEY_COUNT` of those marks on the same server.
 */
export class RedisBatches {
  /** Adds a write to a batch. Undefined while the keys may be on several servers. */
  add: Batcher<number | undefined> | undefined;
  readonly #send: RedisCommand;
  readonly #hasOneServer: () => boolean;
  readonly #probeKeys: Set<string> = new Set();
  #marksUntilNextProbe = 0;

  constructor(send: RedisCommand, hasOneServer: () => boolean) {
    this.#send = send;
    this.#hasOneServer = hasOneServer;
  }

  /** Records a mark that was written individually, and probes if it is time. Never rejects. */
  async recordMark(key: string): Promise<void> {
    if (this.add || !this.#hasOneServer()) return;
    const isTooSoon = this.#marksUntilNextProbe > 0;
    this.#marksUntilNextProbe--;
    if (isTooSoon) return;
    this.#probeKeys.add(key);
    if (this.#probeKeys.size < PROBE_KEY_COUNT) return;
    const keys = [...this.#probeKeys];
    this.#probeKeys.clear();
    this.#marksUntilNextProbe = MARKS_BETWEEN_PROBES;
    const reply = await this.#runScript(PROBE_SCRIPT, keys, []).then(parseInteger).catch(() => 0);
    if (reply !== 1) return;
    this.add = createBatcher(
      this.#hasOneServer,
      (writes) => this.#writeBatch(writes),
      MAX_EARLY_CALLS,
    );
  }

  async #writeBatch(writes: readonly Write[]): Promise<(number | undefined)[]> {
    const args = writes.flatMap(({ token, consumer, ms }) => [
      token === null ? markValue(consumer) : CLAIM_PREFIX + token,
      ms === null ? "" : String(Math.ceil(ms)),
    ]);
    try {
      const replies = await this.#runScript(BATCH_SCRIPT, writes.map(({ key }) => key), args);
      const integers = (replies as unknown[]).map(parseInteger);
      return integers.map((reply) => reply === REPLY.failed ? undefined : reply);
    } catch (error) {
      // Redis returns these errors before it runs the script, and a single key can cause them. The
      // callers send their writes individually, and batching is off until another probe succeeds.
      if (!/CROSSSLOT|TRYAGAIN|NOPERM/.test(messageOf(error))) throw error;
      this.add = undefined;
      return [];
    }
  }

  #runScript(script: string, keys: readonly string[], args: readonly string[]): Promise<unknown> {
    return this.#send(["EVAL", script, String(keys.length), ...keys, ...args], keys[0]!);
  }
}
