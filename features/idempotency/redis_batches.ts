/**
 * Many claims and marks in one script, where one Redis server has all keys.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import { type Batched, batched, type Write } from "./batches.ts";
import { numberOf, type RedisCommand } from "./redis_client.ts";

/** In front of a token, so that a claim is no mark: those are `1`. */
export const CLAIM = "claim:";

/**
 * A Lua function that overwrites a key, also on a full server. Such a server refuses only the first write of a script,
 * and only if that needs memory, so a `DEL` then goes first. It returns true in that case.
 */
export const SET_FUNCTION = `
local function set(key, ...)
  local problem = redis.pcall('SET', key, ...).err
  if not problem then return end
  if string.find(problem, 'OOM ', 1, true) then redis.pcall('DEL', key) end
  redis.call('SET', key, ...)
  return true
end`;

/** The reply for a claim or a mark that was written to a full server. */
export const FORCED = -4;

const CLAIM_FUNCTION = `${SET_FUNCTION}
local function claim(key, value, ms)
  local held = redis.call('GET', key)
  if not held then return set(key, value, 'PX', ms) and ${FORCED} or -2 end
  if string.sub(held, 1, ${CLAIM.length}) ~= '${CLAIM}' then return -1 end
  return math.max(0, redis.call('PTTL', key))
end`;

/** KEYS 1 the id; ARGV 1 the claim, 2 its lease in ms. Gives -2 or FORCED won, -1 done, else the ms that another claim has left. */
export const CLAIM_SCRIPT: string = `${CLAIM_FUNCTION}
return claim(KEYS[1], ARGV[1], ARGV[2])`;

const FAILED = -3;

/** KEYS the ids; ARGV for each its value, and its ms or ''. Gives for each what a claim gives, or FAILED. */
const BATCH_SCRIPT = `${CLAIM_FUNCTION}
local function write(key, value, ms)
  if value ~= '1' then return claim(key, value, ms) end
  if ms == '' then return set(key, value) and ${FORCED} or -1 end
  return set(key, value, 'PX', ms) and ${FORCED} or -1
end
local results = {}
for n, key in ipairs(KEYS) do
  local ok, result = pcall(write, key, ARGV[2 * n - 1], ARGV[2 * n])
  results[n] = ok and result or ${FAILED}
end
return results`;

/** KEYS ids. Gives 1 when this server has them all, else 0. */
const PROBE_SCRIPT = `
for _, key in ipairs(KEYS) do if not redis.call('GET', key) then return 0 end end
return 1`;
const PROBE_KEYS = 32;
/** Marks between two probes. One also fails at an outage, or when a mark has expired. */
const PROBE_PAUSE = 1_000;

/** Bench line: `typed, and all three` with 10 handlers that wait. More calls cost CPU time, and gain nothing. */
const EARLY_CALLS = 2;

/**
 * A proxy may spread keys over servers, and still send a script to the server of its first key. So batches begin
 * only after one script has found many marks that were written one by one.
 */
export class RedisBatches {
  /** Undefined while the keys may lie on several servers. */
  add: Batched<number | undefined> | undefined;
  readonly #send: RedisCommand;
  readonly #hasOneServer: () => boolean;
  readonly #marked: Set<string> = new Set();
  #pause = 0;

  constructor(send: RedisCommand, hasOneServer: () => boolean) {
    this.#send = send;
    this.#hasOneServer = hasOneServer;
  }

  /** Notes a mark that was written alone. It never rejects. */
  async noteMark(key: string): Promise<void> {
    if (this.add || !this.#hasOneServer()) return;
    if (this.#pause-- > 0 || this.#marked.add(key).size < PROBE_KEYS) return;
    const keys = [...this.#marked];
    this.#marked.clear();
    this.#pause = PROBE_PAUSE;
    const found = await this.#run(PROBE_SCRIPT, keys, []).then(numberOf).catch(() => 0);
    if (found !== 1) return;
    this.add = batched(this.#hasOneServer, (writes) => this.#write(writes), EARLY_CALLS);
  }

  async #write(writes: readonly Write[]): Promise<(number | undefined)[]> {
    const args = writes.flatMap(({ token, ms }) => [
      token === null ? "1" : CLAIM + token,
      ms === null ? "" : String(Math.ceil(ms)),
    ]);
    try {
      const replies = await this.#run(BATCH_SCRIPT, writes.map(({ key }) => key), args);
      return (replies as unknown[]).map(numberOf).map((one) => one === FAILED ? undefined : one);
    } catch (error) {
      // Redis gives these before the script runs, and a single key can be the cause.
      if (!/CROSSSLOT|TRYAGAIN|NOPERM/.test(messageOf(error))) throw error;
      this.add = undefined;
      return [];
    }
  }

  #run(script: string, keys: readonly string[], args: readonly string[]): Promise<unknown> {
    return this.#send(["EVAL", script, String(keys.length), ...keys, ...args], keys[0]!);
  }
}
