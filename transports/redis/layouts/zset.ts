/**
 * The zset layout of Laravel: a ready list, and sorted sets for delayed and reserved messages.
 *
 * @module
 */

import { type Capabilities, type Counting, type Delivery, NO_HEADERS } from "@bq/core/transport";
import type { Command } from "../client.ts";
import {
  EXTEND,
  PUSH_DUE,
  ZSET_DEAD_LETTER,
  ZSET_PUSH,
  ZSET_REQUEUE,
  ZSET_WORK,
} from "../lua/scripts.ts";
import { lowered } from "../message.ts";
import { redisPolicy } from "../policy.ts";
import {
  appendSettles,
  delayedScore,
  isDelayed,
  type Layout,
  type LayoutOptions,
  MAX_BATCH_BYTES,
  type PublishLayout,
  type QueueLayout,
  type Reserved,
  scoreText,
  secondsOf,
  withMarks,
  type WorkCall,
} from "./layout.ts";
import { argumentsOf, copiesOf } from "./values.ts";

/** The keys of one queue in the zset layout. */
// Contract: R1.
export interface ZsetKeys {
  /** List of ready messages. */
  readonly ready: string;
  /** Sorted set of delayed messages. */
  readonly delayed: string;
  /** Sorted set of in-flight messages. */
  readonly reserved: string;
  /** List of wake-up tokens. */
  readonly notify: string;
}

/**
 * Returns the key names of a queue in the zset layout. The queue name is used as given: braces are
 * neither added nor removed.
 *
 * @param queue Logical name of the queue.
 * @param prefix Prefix of every key.
 * @returns The names.
 */
// Contract: R1, R3.
export function zsetKeys(queue: string, prefix: string = "queues:"): ZsetKeys {
  const ready = prefix + queue;
  return {
    ready,
    delayed: `${ready}:delayed`,
    reserved: `${ready}:reserved`,
    notify: `${ready}:notify`,
  };
}

/** The count of this layout is the one in the body. Contract: R17. */
const NOT_COUNTED: Counting = /* @__PURE__ */ Object.freeze({});

/** Options of the zset layout. */
export interface ZsetOptions extends LayoutOptions {
  /** Prefix of every key. */
  readonly prefix: string;
  /** The method that raises `attempts` in the reserved member. */
  readonly reserve: "splice" | "cjson";
}

/** Makes the zset layout. Contract: R1–R49. */
export function zsetLayout(options: ZsetOptions): Layout {
  return {
    ...zsetPublishLayout(options.prefix, options.retryAfter !== null),
    queue: (name, snapshot, maxAttempts) =>
      zsetQueue(name, options, snapshot ? "keep" : options.reserve, maxAttempts),
    unpack: (stored) => ({ body: new Uint8Array(stored), headers: NO_HEADERS }),
  };
}

/** Makes the part of the zset layout that publishes. */
export function zsetPublishLayout(prefix: string, leases: boolean): PublishLayout {
  const capabilities: Capabilities = Object.freeze({
    headers: false,
    publishDelay: Object.freeze({ kind: "native" }),
    order: "queue",
    keys: false,
    nativeCount: false,
    versionGate: false,
    leases,
    peek: true,
    size: true,
  });
  return {
    capabilities,
    policy: redisPolicy({ layout: "zset" }),
    queue: (name) => ({ publish: publishingTo(zsetKeys(name, prefix)) }),
  };
}

function publishingTo({ ready, delayed, notify }: ZsetKeys): QueueLayout["publish"] {
  return (messages, nowMs): Command => {
    if (!isDelayed(messages[0]!)) {
      const args = argumentsOf(messages.map(({ body }) => body));
      return { script: ZSET_PUSH, keys: [ready, notify], args };
    }
    const scored = messages.flatMap((
      { body, delayMs = 0 },
    ) => [String(delayedScore(nowMs, delayMs)), body]);
    return { key: delayed, command: ["ZADD", delayed, ...scored] };
  };
}

function zsetQueue(
  name: string,
  options: ZsetOptions,
  mode: "splice" | "cjson" | "keep",
  maxAttempts: number | undefined,
): QueueLayout {
  const { prefix, retryAfter } = options;
  const { ready, delayed, reserved, notify } = zsetKeys(name, prefix);
  const crashesKey = `${reserved}:crashes`;
  // The scratch key exists only while the script runs.
  const keys = [ready, reserved, notify, delayed, `${reserved}:scratch`, crashesKey];
  const batch = String(options.migrationBatchSize);
  const recover = retryAfter === null ? "0" : "1";
  const cap = String(MAX_BATCH_BYTES);
  const limit = String(maxAttempts ?? "");
  let returns = 0;

  return {
    keys,
    crashesKey,
    fixedWindow: maxAttempts === 1 && retryAfter !== null,
    wakeKey: notify,
    places: { ready, delayed, inFlight: reserved },
    page: (place, start, stop) => [
      place === ready ? "LRANGE" : "ZRANGE",
      place,
      `${start}`,
      `${stop}`,
    ],

    publish: publishingTo({ ready, delayed, reserved, notify }),

    publishDue: (messages) => ({
      script: PUSH_DUE,
      keys: [ready, notify],
      args: argumentsOf(messages.map(({ body }) => body)),
    }),

    settleAndReserve(max, settles, nowMs, withinMs = 0): WorkCall {
      const now = secondsOf(nowMs);
      // Computes the Redis deadline; lua/zset_work.lua writes it.
      const deadline = secondsOf(nowMs + withinMs) + (retryAfter ?? Infinity);
      const head = [
        String(max),
        String(now),
        scoreText(deadline),
        batch,
        recover,
        cap,
        mode,
        limit,
      ];
      return {
        script: ZSET_WORK,
        keys,
        lastKeyIsOptional: true,
        args: appendSettles(head, settles),
        reserved: (bodies, kinds) =>
          withMarks(kinds, (letters) => reservedOf(name, bodies, letters, deadline * 1_000)),
      };
    },

    // A release writes the original job, because cjson may have changed the member. Contract: R42,
    // R43.
    settle(reservation, settlement, nowMs) {
      const { delivery } = reservation;
      if (settlement.kind === "ack") return { reserved: reservation, kind: "a", rest: [] };
      if (settlement.kind === "return" && settlement.unstarted) {
        return { reserved: reservation, kind: "h", rest: [delivery.body], place: returns++ };
      }
      const score = delayedScore(nowMs, settlement.kind === "return" ? 0 : settlement.delayMs);
      const payload = settlement.kind === "retry" ? settlement.body : delivery.body;
      return { reserved: reservation, kind: "r", rest: [String(score), payload] };
    },

    acknowledge: (reservation) => ({
      command: ["ZREM", reserved, reservation.member],
      key: reserved,
    }),

    deadLetter(reservation, { record, queue }) {
      const dead = zsetKeys(queue, prefix);
      return {
        script: ZSET_DEAD_LETTER,
        keys: [reserved, dead.ready, dead.notify],
        args: [reservation.member, record],
      };
    },

    extend(reservation, nowMs) {
      const deadline = secondsOf(nowMs) + (retryAfter ?? Infinity);
      const args = [reservation.member, scoreText(deadline)];
      return { script: EXTEND, keys: [reserved], args };
    },

    requeue: (max) => ({
      script: ZSET_REQUEUE,
      keys: [ready, reserved, notify],
      args: [String(max)],
    }),
  };
}

function reservedOf(
  queue: string,
  bodies: readonly Uint8Array[],
  kinds: string,
  endsAtMs: number,
): Reserved[] {
  const deliveryOf = (body: Uint8Array): Delivery =>
    endsAtMs < Infinity
      ? { queue, body, headers: NO_HEADERS, counting: NOT_COUNTED, leaseUntilMs: endsAtMs }
      : { queue, body, headers: NO_HEADERS, counting: NOT_COUNTED };
  const jobs: Reserved[] = [];
  const copies = copiesOf(bodies);
  let next = 0;
  for (const kind of kinds) {
    // `s`: the reply has only the member, whose count is raised. `c`: it has the job, and then the member.
    const body = kind === "s" ? lowered(copies[next]!.bytes) : copies[next]!.bytes;
    if (kind === "c") next++;
    const member = copies[next]!.text ?? bodies[next]!;
    next++;
    const delivery = kind === "p" ? { ...deliveryOf(body), undecodable: true } : deliveryOf(body);
    jobs.push({ delivery, endsAtMs, member });
  }
  return jobs;
}
