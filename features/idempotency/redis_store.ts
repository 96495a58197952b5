/**
 * The idempotency store for Redis and Valkey. Each message id has one key, which holds a _claim_
 * while the message is being handled and a _mark_ afterwards. In the scripts, `KEYS[1]` is that key
 * unless noted. The script that claims is in `redis_batches.ts`.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { checkOptions, namePart } from "../../internal/util/option_checks.ts";
import { FullServerWarning } from "./full_server.ts";
import {
  CLAIM_PREFIX,
  CLAIM_SCRIPT,
  markValue,
  RedisBatches,
  REPLY,
  SET_FUNCTION,
} from "./redis_batches.ts";
import {
  createCommandSender,
  hasOneServer,
  ignoresKeyPrefix,
  parseInteger,
  type RedisStoreClient,
} from "./redis_client.ts";
import { type ClaimingStore, type ClaimResult, doneBy, storedId } from "./store.ts";
import { EXACT, idOfVersion, versionedStores } from "./versions.ts";

/** Options of {@linkcode redisStore}. */
export interface RedisStoreOptions {
  /**
   * The prefix of the store's keys. Services that handle the same messages each need their own.
   * Required if the client has a `keyPrefix` that it does not apply to the store's keys, as with
   * iovalkey and node-redis.
   *
   * @default {"bq:idemp:"}
   */
  readonly prefix?: string;
}

const DEFAULT_PREFIX = "bq:idemp:";
/** A longer id is stored as its digest. Redis itself would accept 512 MB. */
const MAX_ID_BYTES = 65_536;

/** Returns 1 if the key holds a mark, and otherwise 0. */
const SEEN_SCRIPT = `
local value = redis.call('GET', KEYS[1])
if value and string.sub(value, 1, ${CLAIM_PREFIX.length}) ~= '${CLAIM_PREFIX}' then return 1 end
return 0`;

/** ARGV: the claim's value, the lease in ms. Returns 1 if the key held that claim, or else 0. */
const EXTEND_SCRIPT = `
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])`;

/** ARGV: the claim's value. Returns 1 if the key held that claim, or else 0. */
const RELEASE_SCRIPT = `
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])`;

/** Writes a mark even if the server is full. ARGV: the value and options for `SET`. Returns 1. */
const MARK_SCRIPT = `${SET_FUNCTION}
set(KEYS[1], unpack(ARGV))
return 1`;

/**
 * Each publish of a cancelable message, and each restart of a job, is a _version_, which is marked
 * under `<id>@<version>`. To find those without a scan, the key `<id>@versions` lists up to
 * `MAX_VERSIONS` handled versions, most recently handled first and separated by spaces.
 */
const VERSIONS_SUFFIX = "@versions";
const MAX_VERSIONS = 100;

/**
 * Adds a version to the list, and makes the list last at least as long as its marks.
 * KEYS: the list. ARGV: the version, and its mark's TTL in ms (0 for forever). Returns 1.
 */
const ADD_VERSION_SCRIPT = `${SET_FUNCTION}
local versions = {ARGV[1]}
for version in string.gmatch(redis.call('GET', KEYS[1]) or '', '%S+') do
  if version ~= ARGV[1] and #versions < ${MAX_VERSIONS} then table.insert(versions, version) end
end
local left, ttl = redis.call('PTTL', KEYS[1]), tonumber(ARGV[2])
set(KEYS[1], table.concat(versions, ' '))
if ttl > 0 and left ~= -1 then redis.call('PEXPIRE', KEYS[1], math.max(left, ttl)) end
return 1`;

/**
 * Stores the ids of handled messages in Redis, one key each. As in the Go SDK, the key is
 * `bq:idemp:<id>`. It holds a number that identifies the consumer, or a claim's token while the
 * message is being handled, so do not share the store with another SDK.
 *
 * @param client The client, or a function that sends a command. The store never closes it.
 * @param options How keys are named.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for an unsupported client or an invalid option, or if
 *   the client would ignore its `keyPrefix` and `prefix` is not set.
 *
 * @example A store over ioredis
 * ```ts ignore
 * import { Redis } from "ioredis";
 * import { idempotent, redisStore } from "@bq/core/idempotency";
 *
 * bq.use(idempotent(redisStore(new Redis()), { ttlMs: 86_400_000 }));
 * ```
 */
// Keys follow the Go SDK, but a store is not shared across languages. Contract: C217, C220.
export function redisStore(
  client: RedisStoreClient,
  options: RedisStoreOptions = {},
): ClaimingStore {
  const send = createCommandSender(client);
  const prefix = checkOptions(options, { prefix: namePart }).prefix ?? defaultPrefixFor(client);
  const batches = new RedisBatches(send, () => hasOneServer(client));
  const fullServerWarning = new FullServerWarning();
  const toKey = async (id: string): Promise<string> => prefix + await storedId(id, MAX_ID_BYTES);
  const runScript = async (script: string, id: string, ...args: string[]): Promise<number> => {
    const key = await toKey(id);
    return parseInteger(await send(["EVAL", script, "1", key, ...args], key));
  };
  const readVersionIds = async (id: string): Promise<string[]> => {
    const key = await toKey(id + VERSIONS_SUFFIX);
    const list = await send(["GET", key], key) ?? "";
    const text = isBytes(list) ? new TextDecoder().decode(list) : String(list);
    return text.split(" ").map((version) => `${id}@${version}`).filter((versionId) =>
      idOfVersion(versionId) === id
    );
  };
  const store: ClaimingStore = {
    async seen(id, scope?: unknown) {
      if (await runScript(SEEN_SCRIPT, id) === 1) return true;
      // `scope` is an internal argument. With `EXACT`, marks of the id's versions do not count.
      if (scope === EXACT) return false;
      for (const versionId of await readVersionIds(id)) {
        if (await runScript(SEEN_SCRIPT, versionId) === 1) return true;
      }
      return false;
    },
    async remember(id, ttlMs = 0, consumer) {
      const key = await toKey(id);
      const expiryArgs = ttlMs > 0 ? ["PX", formatMs(ttlMs)] : [];
      const ms = ttlMs > 0 ? ttlMs : null;
      const reply = batches.add && await batches.add({ key, token: null, consumer, ms });
      if (reply === REPLY.writtenWhileFull) fullServerWarning.recordFullServer();
      if (reply === undefined) {
        // No batch wrote the mark. Use a plain SET, and the script only if the server is full.
        await send(["SET", key, markValue(consumer), ...expiryArgs], key).catch((error) => {
          if (!/\bOOM /.test(messageOf(error))) throw error;
          fullServerWarning.recordFullServer();
          return runScript(MARK_SCRIPT, id, markValue(consumer), ...expiryArgs);
        });
        await batches.recordMark(key);
      }
      // If `id` names a version, add that version to its message's list.
      const messageId = idOfVersion(id);
      if (messageId === undefined) return;
      await runScript(
        ADD_VERSION_SCRIPT,
        messageId + VERSIONS_SUFFIX,
        id.slice(messageId.length + 1),
        expiryArgs[1] ?? "0",
      );
    },
    async forget(id) {
      const versions = await readVersionIds(id);
      // Delete the keys one at a time, because in a cluster they may be on different nodes.
      for (const target of versions.length > 0 ? [id, ...versions, id + VERSIONS_SUFFIX] : [id]) {
        const key = await toKey(target);
        await send(["DEL", key], key);
      }
    },
    async claim(id, token, leaseMs): Promise<ClaimResult> {
      const reply =
        (batches.add && await batches.add({ key: await toKey(id), token, ms: leaseMs })) ??
          await runScript(CLAIM_SCRIPT, id, CLAIM_PREFIX + token, formatMs(leaseMs));
      if (reply === REPLY.claimed || reply === REPLY.writtenWhileFull) {
        return fullServerWarning.claimed(reply === REPLY.writtenWhileFull);
      }
      // The id is taken. `REPLY` describes how the reply encodes a wait or a consumer.
      if (reply >= 0) return { kind: "inProgress", forMs: reply };
      return doneBy(reply === REPLY.marked ? undefined : -reply);
    },
    extend: async (id, token, leaseMs) =>
      await runScript(EXTEND_SCRIPT, id, CLAIM_PREFIX + token, formatMs(leaseMs)) === 1,
    release: async (id, token) => void await runScript(RELEASE_SCRIPT, id, CLAIM_PREFIX + token),
  };
  versionedStores.add(store);
  return store;
}

/**
 * Returns the default prefix, unless the client's own `keyPrefix` would be ignored. The store cannot
 * add that prefix itself, because it would then no longer find the ids that it has already stored.
 */
function defaultPrefixFor(client: RedisStoreClient): string {
  if (!ignoresKeyPrefix(client)) return DEFAULT_PREFIX;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use this Redis client: it does not apply its 'keyPrefix' to the store's keys, so " +
      "environments that share the server would skip each other's messages. To keep the handled " +
      `ids, pass { prefix: "${DEFAULT_PREFIX}" } to redisStore(). Give each other environment a ` +
      "different 'prefix'",
  );
}

function formatMs(ms: number): string {
  return String(Math.ceil(ms));
}
