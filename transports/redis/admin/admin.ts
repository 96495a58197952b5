/**
 * Size and requeue, and the warnings of a worker's start.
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
import { evictionFaults } from "../connecting/server_checks.ts";

/** Counts a queue at one moment. */
export async function sizeOf(
  connection: BrokerConnection,
  { places }: QueueLayout,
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

/** Migrates all due messages, and returns the number of ready ones. */
export async function snapshotSize(
  connection: BrokerConnection,
  layout: QueueLayout,
  clock: Clock,
): Promise<number> {
  const before = await sizeOf(connection, layout);
  let { ready } = before;
  // One call migrates a limited number. `left` ends the loop even while others publish.
  let left = before.delayed + before.inFlight;
  for (;;) {
    await connection.run(layout.settleAndReserve(0, [], clock.now()));
    const now = (await sizeOf(connection, layout)).ready;
    left -= now - ready;
    if (now <= ready || left <= 0) return now;
    ready = now;
  }
}

/**
 * Laravel's default key prefixes, without `REDIS_PREFIX` and `APP_NAME`. Newer versions use dashes.
 */
const LARAVEL_PREFIXES: readonly string[] = ["laravel_database_", "laravel-database-"];

/** Returns a fault when the server has refused the key with the marks of crashes. */
export function unmarkedFaults(connection: BrokerConnection, { crashesKey }: QueueLayout): Fault[] {
  if (!connection.forbiddenKeys.has(crashesKey)) return [];
  return [{
    level: "warning",
    message: `the user may not use the key '${crashesKey}', so a worker cannot count crashes, or ` +
      "isolate a message that causes them",
    cure: "add that key to the user's patterns, and restart the worker",
  }];
}

/** Warns of settings that lose or hide messages. Each check runs once. */
export class ServerChecks {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #checked: Set<string> = new Set();

  constructor(connection: BrokerConnection, context: TransportContext) {
    this.#connection = connection;
    this.#context = context;
  }

  /** Warns when the server may evict any key. Does nothing if the user may not run `INFO`. */
  async checkEviction({ keys }: QueueLayout): Promise<void> {
    if (!this.#once("eviction")) return;
    const info = await this.#ask(["INFO", "memory"], keys[0]);
    for (const { message, cure } of evictionFaults(info ?? "")) {
      this.#warn("eviction", `${message}: ${cure}`);
    }
  }

  /** Warns when a replica can take the place of the server, for a transport whose publishes do not wait for it. */
  async checkReplicas({ keys }: QueueLayout): Promise<void> {
    if (!this.#once("replicas")) return;
    const info = await this.#ask(["INFO", "replication"], keys[0]);
    if (!/^connected_slaves:[1-9]/m.test(info ?? "")) return;
    this.#warn(
      "promiseLimited",
      "the server has replicas, and confirms a publish before they have it, so a failover can lose " +
        "confirmed messages: set 'minReplicas' for publishers and workers",
      "redisFailover",
    );
  }

  /**
   * Warns when a queue has messages in the other layout.
   *
   * @param other Its keys there.
   * @param settings The options with which a worker would see them.
   */
  async checkLayout(queue: string, other: QueueLayout, settings: string): Promise<void> {
    if (!this.#once(`layout ${queue}`)) return;
    for (const key of Object.values(other.places)) {
      if (key === null) continue;
      // The keys of the legacy layout have plain names, which another program may use.
      const isUsed = other.wakeKey === undefined
        ? await holdsMessages(this.#connection, key, "list").catch(() => false)
        : await this.#ask(["EXISTS", key], key) === "1";
      if (!isUsed) continue;
      return this.#warn(
        "foreignPrefix",
        `'${key}' holds messages of '${queue}' in the other layout, which this worker never ` +
          `sees: move them with transport.moveFromOtherLayout('${queue}'), or set ${settings} to ` +
          "consume them",
      );
    }
  }

  /**
   * Warns when an empty queue has messages under a key that Laravel would use.
   *
   * @param queue Name of the queue.
   * @param zsetReady The name of its ready list in Laravel's layout, without Laravel's own prefix.
   */
  async checkPrefix(queue: string, zsetReady: string): Promise<void> {
    if (!this.#once(`prefix ${queue}`)) return;
    for (const place of LARAVEL_PREFIXES.map((prefix) => prefix + zsetReady)) {
      for (const key of [place, `${place}:delayed`]) {
        if (await this.#ask(["EXISTS", key], key) !== "1") continue;
        const prefix = place.slice(0, place.length - queue.length);
        return this.#warn(
          "foreignPrefix",
          `'${queue}' is empty, and '${key}' holds messages: Laravel's keys have the prefix ` +
            `'${prefix}'; set layout 'zset' and prefix '${prefix}' to consume them`,
        );
      }
    }
  }

  /** Warns when a worker goes on without the marks of crashes. */
  checkMarks(layout: QueueLayout): void {
    for (const { message, cure } of unmarkedFaults(this.#connection, layout)) {
      if (this.#once(`marks ${layout.crashesKey}`)) {
        this.#warn("promiseLimited", `${message}: ${cure}`, "redisCrashMarks");
      }
    }
  }

  #once(what: string): boolean {
    return !this.#checked.has(what) && this.#checked.add(what) !== undefined;
  }

  /** Returns the reply as text, or undefined after any error. */
  #ask(command: readonly string[], key: string | undefined): Promise<string | undefined> {
    return this.#connection.call(command, key).then(replyText, () => undefined);
  }

  #warn(code: TransportWarningCode, message: string, exception?: PromiseException): void {
    this.#context.emit({ type: "warning", code, message, ...(exception && { exception }) });
  }
}

/** Maximum number of members in one call, so that other clients do not wait long. */
const BATCH = 500;
/** Values of one page; each may be large. */
const REQUEUE_PAGE = 100;

/** Requeues all in-flight messages without a deadline, and returns their number. */
export async function requeueUnexpiring(
  connection: BrokerConnection,
  layout: QueueLayout,
): Promise<number> {
  let total = 0;
  for (let moved = BATCH; moved === BATCH;) {
    moved = Number(await connection.run(layout.requeue(BATCH)));
    total += moved;
  }
  return layout.values === undefined
    ? total
    : total + await requeueValues(connection, layout.places.inFlight, layout.values);
}

/** Requeues values that have no entry in the deadlines. Equal values need one entry each. */
async function requeueValues(
  connection: BrokerConnection,
  key: string,
  { deadlines, requeue }: InFlightValues,
): Promise<number> {
  const pageOf = async (command: string, of: string, start: number): Promise<Uint8Array[]> => {
    const reply = await connection.call(
      [command, of, `${start}`, `${start + REQUEUE_PAGE - 1}`],
      of,
    );
    return (reply as readonly RedisReply[]).map(bytesOf);
  };
  const reserved = new Map<string, number>();
  for (let start = 0;; start += REQUEUE_PAGE) {
    const members = await pageOf("ZRANGE", deadlines, start);
    for (const member of members) {
      const value = latin1(member.subarray(33));
      reserved.set(value, (reserved.get(value) ?? 0) + 1);
    }
    if (members.length < REQUEUE_PAGE) break;
  }
  let total = 0;
  for (let start = 0;;) {
    const page = await pageOf("LRANGE", key, start);
    const strays = page.filter((value) => {
      const text = latin1(value);
      const left = reserved.get(text) ?? 0;
      if (left > 0) reserved.set(text, left - 1);
      return left === 0;
    });
    const moved = strays.length === 0 ? 0 : Number(await connection.run(requeue(strays)));
    total += moved;
    if (page.length < REQUEUE_PAGE) return total;
    start += page.length - moved;
  }
}

function latin1(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("latin1");
}
