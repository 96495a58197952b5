/**
 * A store in Redis or Valkey, over any client.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { messageOf } from "../../core/thrown.ts";
import { checkOptions, namePart } from "../../internal/util/option_checks.ts";
import { FullServerWarning } from "./full_server.ts";
import { CLAIM, CLAIM_SCRIPT, FORCED, RedisBatches, SET_FUNCTION } from "./redis_batches.ts";
import { commandOf, hasOneServer, numberOf, type RedisStoreClient } from "./redis_client.ts";
import { type ClaimingStore, type ClaimResult, storedId } from "./store.ts";
import { EXACT, idOfVersion, versionedStores } from "./versions.ts";

/** Options of {@linkcode redisStore}. */
export interface RedisStoreOptions {
  /**
   * The prefix of an id. Services that handle the same messages each need their own.
   *
   * @default {"bq:idemp:"}
   */
  readonly prefix?: string;
}

const PREFIX = "bq:idemp:";
/** An id that is longer is written as its digest; Redis takes 512 MB. */
const MAX_ID_BYTES = 65_536;

/** KEYS 1 the id. Gives 1 for a mark, else 0. */
const SEEN_SCRIPT = `
local value = redis.call('GET', KEYS[1])
if value and string.sub(value, 1, ${CLAIM.length}) ~= '${CLAIM}' then return 1 end
return 0`;

/** KEYS 1 the id; ARGV 1 the claim, 2 its lease in ms. Gives 1 when it was the claim's, else 0. */
const EXTEND_SCRIPT = `
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])`;

/** KEYS 1 the id; ARGV 1 the claim. Gives 1 when it was the claim's, else 0. */
const RELEASE_SCRIPT = `
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])`;

/** KEYS 1 the id; ARGV the options of its `SET`. It marks on a full server. Gives 1. */
const MARK_SCRIPT = `${SET_FUNCTION}
set(KEYS[1], '1', unpack(ARGV))
return 1`;

/** After an id, it names the list of its handled versions. Finding them without one would scan the database. */
const VERSIONS = "@versions";
const MAX_VERSIONS = 100;

/** KEYS 1 the list; ARGV 1 a version, 2 the ttl of its mark in ms, or 0. The list outlives its marks. Gives 1. */
const LIST_SCRIPT = `${SET_FUNCTION}
local versions = {ARGV[1]}
for version in string.gmatch(redis.call('GET', KEYS[1]) or '', '%S+') do
  if version ~= ARGV[1] and #versions < ${MAX_VERSIONS} then table.insert(versions, version) end
end
local left, ttl = redis.call('PTTL', KEYS[1]), tonumber(ARGV[2])
set(KEYS[1], table.concat(versions, ' '))
if ttl > 0 and left ~= -1 then redis.call('PEXPIRE', KEYS[1], math.max(left, ttl)) end
return 1`;

/**
 * Keeps handled ids in Redis, one key each. A mark has the format of the Go SDK: `bq:idemp:<id>`
 * holds `1`. A claim holds a token instead, so keep the store to one service and one SDK.
 *
 * @param client The client, or a function that sends a command. The store never closes it.
 * @param options How keys are named.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for a client of another kind or a wrong option.
 *
 * @example A store over ioredis
 * ```ts ignore
 * import { Redis } from "ioredis";
 * import { idempotent, redisStore } from "@bq/core/idempotency";
 *
 * bq.use(idempotent(redisStore(new Redis()), { ttlMs: 86_400_000 }));
 * ```
 */
// Contract: C217, C220.
export function redisStore(
  client: RedisStoreClient,
  options: RedisStoreOptions = {},
): ClaimingStore {
  const send = commandOf(client);
  const { prefix = PREFIX } = checkOptions(options, { prefix: namePart });
  const batches = new RedisBatches(send, () => hasOneServer(client));
  const warning = new FullServerWarning();
  const keyOf = async (id: string): Promise<string> => prefix + await storedId(id, MAX_ID_BYTES);
  const run = async (script: string, id: string, ...args: string[]): Promise<number> => {
    const key = await keyOf(id);
    return numberOf(await send(["EVAL", script, "1", key, ...args], key));
  };
  const versionsOf = async (id: string): Promise<string[]> => {
    const key = await keyOf(id + VERSIONS);
    const list = await send(["GET", key], key) ?? "";
    const text = isBytes(list) ? new TextDecoder().decode(list) : String(list);
    return text.split(" ").map((version) => `${id}@${version}`).filter((one) =>
      idOfVersion(one) === id
    );
  };
  const store: ClaimingStore = {
    async seen(id, scope?: unknown) {
      if (await run(SEEN_SCRIPT, id) === 1) return true;
      if (scope === EXACT) return false;
      for (const one of await versionsOf(id)) if (await run(SEEN_SCRIPT, one) === 1) return true;
      return false;
    },
    async remember(id, ttlMs = 0) {
      const key = await keyOf(id);
      const expiry = ttlMs > 0 ? ["PX", wholeMs(ttlMs)] : [];
      const ms = ttlMs > 0 ? ttlMs : null;
      const reply = batches.add && await batches.add({ key, token: null, ms });
      if (reply === FORCED) warning.noteFull();
      if (reply === undefined) {
        await send(["SET", key, "1", ...expiry], key).catch((error) => {
          if (!/\bOOM /.test(messageOf(error))) throw error;
          warning.noteFull();
          return run(MARK_SCRIPT, id, ...expiry);
        });
        await batches.noteMark(key);
      }
      const owner = idOfVersion(id);
      if (owner === undefined) return;
      await run(LIST_SCRIPT, owner + VERSIONS, id.slice(owner.length + 1), expiry[1] ?? "0");
    },
    async forget(id) {
      const versions = await versionsOf(id);
      // One at a time, because the keys of a cluster lie on different nodes.
      for (const one of versions.length > 0 ? [id, ...versions, id + VERSIONS] : [id]) {
        const key = await keyOf(one);
        await send(["DEL", key], key);
      }
    },
    async claim(id, token, leaseMs): Promise<ClaimResult> {
      const left =
        (batches.add && await batches.add({ key: await keyOf(id), token, ms: leaseMs })) ??
          await run(CLAIM_SCRIPT, id, CLAIM + token, wholeMs(leaseMs));
      if (left === -2 || left === FORCED) return warning.claimed(left === FORCED);
      return left === -1 ? { kind: "done" } : { kind: "inProgress", forMs: left };
    },
    extend: async (id, token, leaseMs) =>
      await run(EXTEND_SCRIPT, id, CLAIM + token, wholeMs(leaseMs)) === 1,
    release: async (id, token) => void await run(RELEASE_SCRIPT, id, CLAIM + token),
  };
  versionedStores.add(store);
  return store;
}

function wholeMs(ms: number): string {
  return String(Math.ceil(ms));
}
