/**
 * Administrative operations of the Redis transport: counting a queue, warning a worker about risky
 * settings, and requeuing in-flight messages that would never be recovered otherwise.
 *
 * A _layout_ defines which keys hold a queue: `legacy` (plain lists) or `zset` (Laravel's).
 *
 * @module
 */

import type {
  Clock,
  Fault,
  PromiseException,
  QueueSize,
  TransportContext,
  TransportWarningCode,
} from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { bytesOf, type RedisReply, replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import type { InFlightValues, QueueLayout } from "../layouts/layout.ts";
import { holdsMessages } from "./listing.ts";
import { SIZE } from "../lua/scripts.ts";

/** Counts a queue's ready, delayed and in-flight messages atomically. */
export async function countMessages(
  connection: BrokerConnection,
  { keysByState: places }: QueueLayout,
): Promise<QueueSize> {
  const { ready, delayed, inFlight } = places;
  const keys = delayed === null ? [ready, inFlight] : [ready, inFlight, delayed];
  const reply = await connection.run({ script: SIZE, keys, args: [] }) as readonly RedisReply[];
  return {
    ready: Number(reply[0]),
    delayed: delayed === null ? 0 : Number(reply[2]),
    inFlight: Number(reply[1]),
  };
}

/**
 * Returns how many messages a snapshot (a tool's one-off read of a queue) should read: the length
 * of the ready list, after all due messages and those with expired leases have been moved to it.
 */
export async function snapshotSize(
  connection: BrokerConnection,
  layout: QueueLayout,
  clock: Clock,
): Promise<number> {
  const initialSize = await countMessages(connection, layout);
  let { ready: readyBefore } = initialSize;
  // Reserving zero messages only moves due messages, a limited number per call, so repeat it until
  // the ready list stops growing. Concurrent publishes could keep it growing forever, so also stop
  // once it has grown by as many messages as were delayed or in flight.
  let maxStillToMove = initialSize.delayed + initialSize.inFlight;
  for (;;) {
    await connection.run(layout.settleAndReserve(0, [], clock.now()));
    const readyNow = (await countMessages(connection, layout)).ready;
    maxStillToMove -= readyNow - readyBefore;
    if (readyNow <= readyBefore || maxStillToMove <= 0) return readyNow;
    readyBefore = readyNow;
  }
}

/** Laravel's key prefixes if `REDIS_PREFIX` and `APP_NAME` are unset. Newer versions use dashes. */
const LARAVEL_PREFIXES: readonly string[] = ["laravel_database_", "laravel-database-"];

/** Returns a problem to report if the ACL has refused the key in which workers count crashes. */
export function crashKeyFaults(connection: BrokerConnection, { crashesKey }: QueueLayout): Fault[] {
  if (!connection.forbiddenKeys.has(crashesKey)) return [];
  return [{
    level: "warning",
    message: `the Redis user is denied access to the key '${crashesKey}', so workers cannot ` +
      "count crashes or isolate a message that causes them",
    cure: "add the key to the user's ACL key patterns and restart the worker",
  }];
}

/** Warns about settings that can lose or hide messages. No warning is repeated. */
export class ServerChecks {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #startedChecks: Set<string> = new Set();

  constructor(connection: BrokerConnection, context: TransportContext) {
    this.#connection = connection;
    this.#context = context;
  }

  /** Warns if the server has replicas. Call it only if the client cannot wait for them. */
  async checkReplicas({ keys }: QueueLayout): Promise<void> {
    if (!this.#startOnce("replicas")) return;
    const info = await this.#tryCommand(["INFO", "replication"], keys[0]);
    if (!/^connected_slaves:[1-9]/m.test(info ?? "")) return;
    this.#warn(
      "promiseLimited",
      "the client you passed cannot wait for the server's replicas, so a failover can lose " +
        "confirmed messages. Replace 'client' with 'url', 'cluster' or 'clientOptions', or set " +
        "'minReplicas' to 0 to accept this risk",
      "redisFailover",
    );
  }

  /**
   * Warns if a queue has messages in the layout that this transport does not use.
   *
   * @param otherLayout The queue's keys in that layout.
   * @param settings The options that a worker would need to see those messages, as text.
   */
  async checkLayout(queue: string, otherLayout: QueueLayout, settings: string): Promise<void> {
    if (!this.#startOnce(`layout ${queue}`)) return;
    for (const key of Object.values(otherLayout.keysByState)) {
      if (key === null) continue;
      // A layout without `wakeKey` is `legacy`. Its key names are so plain that another program may
      // use them, so check the contents too.
      const hasMessages = otherLayout.wakeKey === undefined
        ? await holdsMessages(this.#connection, key, "list").catch(() => false)
        : await this.#tryCommand(["EXISTS", key], key) === "1";
      if (!hasMessages) continue;
      return this.#warn(
        "foreignPrefix",
        `'${queue}' has messages under the key '${key}', but this worker uses a different layout ` +
          "of Redis keys and does not read that key. To consume these messages, either move them " +
          `with transport.moveFromOtherLayout('${queue}') or set ${settings}`,
      );
    }
  }

  /**
   * Warns if a queue that appears empty has messages under one of Laravel's default prefixes.
   *
   * @param zsetReadyKey The key of the queue's ready list in the zset layout, without that prefix.
   */
  async checkPrefix(queue: string, zsetReadyKey: string): Promise<void> {
    if (!this.#startOnce(`prefix ${queue}`)) return;
    for (const laravelReadyKey of LARAVEL_PREFIXES.map((prefix) => prefix + zsetReadyKey)) {
      for (const key of [laravelReadyKey, `${laravelReadyKey}:delayed`]) {
        if (await this.#tryCommand(["EXISTS", key], key) !== "1") continue;
        const prefix = laravelReadyKey.slice(0, laravelReadyKey.length - queue.length);
        return this.#warn(
          "foreignPrefix",
          `'${queue}' is empty, but the key '${key}' holds messages under Laravel's prefix ` +
            `'${prefix}'; set layout 'zset' and prefix '${prefix}' to consume them`,
        );
      }
    }
  }

  /** Warns if the worker is running without crash counts, because the ACL forbids their key. */
  checkCrashKeyAccess(layout: QueueLayout): void {
    for (const { message, cure } of crashKeyFaults(this.#connection, layout)) {
      if (this.#startOnce(`marks ${layout.crashesKey}`)) {
        this.#warn("promiseLimited", `${message}: ${cure}`, "redisCrashMarks");
      }
    }
  }

  /** Records that a check has started. Returns true only the first time, so that it runs once. */
  #startOnce(checkId: string): boolean {
    if (this.#startedChecks.has(checkId)) return false;
    this.#startedChecks.add(checkId);
    return true;
  }

  /** Returns the reply as text, or undefined after any error. */
  #tryCommand(command: readonly string[], key: string | undefined): Promise<string | undefined> {
    return this.#connection.call(command, key).then(replyText, () => undefined);
  }

  #warn(code: TransportWarningCode, message: string, exception?: PromiseException): void {
    this.#context.emit({ type: "warning", code, message, ...(exception && { exception }) });
  }
}

/** Maximum number of messages requeued per script call, so that other clients do not wait long. */
const REQUEUE_BATCH_SIZE = 500;
/** The page size for reading in-flight values, each of which may be large. */
const VALUES_PER_PAGE = 100;

/** Requeues in-flight messages with no lease or one that never expires. Returns their number. */
export async function requeueUnexpiring(
  connection: BrokerConnection,
  layout: QueueLayout,
): Promise<number> {
  let total = 0;
  for (let moved = REQUEUE_BATCH_SIZE; moved === REQUEUE_BATCH_SIZE;) {
    moved = Number(await connection.run(layout.requeue(REQUEUE_BATCH_SIZE)));
    total += moved;
  }
  // Only `legacy` has `values`: its in-flight messages may have no lease entry at all.
  return layout.values === undefined
    ? total
    : total + await requeueUntrackedValues(connection, layout.keysByState.inFlight, layout.values);
}

/**
 * Requeues the messages (_values_) in the legacy layout's processing list that have no entry in the
 * sorted set of lease deadlines. Some other SDKs write no such entries. If several values are
 * equal, each entry accounts for only one of them.
 */
async function requeueUntrackedValues(
  connection: BrokerConnection,
  processingKey: string,
  { deadlines, requeue }: InFlightValues,
): Promise<number> {
  const readPage = async (command: string, key: string, start: number): Promise<Uint8Array[]> => {
    const reply = await connection.call(
      [command, key, `${start}`, `${start + VALUES_PER_PAGE - 1}`],
      key,
    );
    return (reply as readonly RedisReply[]).map(bytesOf);
  };
  const leaseCountByValue = new Map<string, number>();
  for (let start = 0;; start += VALUES_PER_PAGE) {
    const members = await readPage("ZRANGE", deadlines, start);
    for (const member of members) {
      // A member is a token of 32 hex digits, a colon, and the value.
      const value = toMapKey(member.subarray(33));
      leaseCountByValue.set(value, (leaseCountByValue.get(value) ?? 0) + 1);
    }
    if (members.length < VALUES_PER_PAGE) break;
  }
  let total = 0;
  for (let start = 0;;) {
    const page = await readPage("LRANGE", processingKey, start);
    const untracked = page.filter((value) => {
      const mapKey = toMapKey(value);
      const leaseCount = leaseCountByValue.get(mapKey) ?? 0;
      if (leaseCount > 0) leaseCountByValue.set(mapKey, leaseCount - 1);
      return leaseCount === 0;
    });
    const moved = untracked.length === 0 ? 0 : Number(await connection.run(requeue(untracked)));
    total += moved;
    if (page.length < VALUES_PER_PAGE) return total;
    // Requeued values have left the list, so the later ones have shifted towards its head.
    start += page.length - moved;
  }
}

/** Maps each byte to one character, so that any bytes can serve as a `Map` key. */
function toMapKey(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("latin1");
}
