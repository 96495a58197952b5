/**
 * The zset layout, which stores a queue as Laravel does: a _ready list_, sorted sets of delayed and
 * reserved messages, and a list of wake-up tokens on which idle workers block.
 *
 * Reserving a message adds a _member_ to the reserved set, scored by the end of its lease. The
 * member is normally the message with `attempts` raised by one. If the lease expires, the member is
 * what gets requeued, so a crash uses up an attempt.
 *
 * @module
 */

import { type Capabilities, type Counting, type Delivery, NO_HEADERS } from "@bq/core/transport";
import type { Command } from "../client.ts";
import {
  EXTEND,
  PUSH_DUE,
  PUSH_TO_HEAD,
  ZSET_DEAD_LETTER,
  ZSET_PUSH,
  ZSET_REQUEUE,
  ZSET_WORK,
} from "../lua/scripts.ts";
import { decrementAttempts } from "../message.ts";
import { redisPolicy } from "../policy.ts";
import {
  appendSettles,
  delayedScore,
  formatScore,
  isDelayed,
  type Layout,
  type LayoutOptions,
  MAX_BATCH_BYTES,
  type PublishLayout,
  type QueueLayout,
  type Reservation,
  toWholeSeconds,
  withMarks,
  type WorkCall,
} from "./layout.ts";
import { copyValues, toArguments } from "./values.ts";

/** The keys of one queue in the zset layout. */
// The key names are fixed by the layout. Contract: R1.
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
 * @returns The keys of its ready list, its two sorted sets and its list of wake-up tokens.
 */
// The key names are fixed by the layout, and hash tags are left alone. Contract: R1, R3.
export function zsetKeys(queue: string, prefix: string = "queues:"): ZsetKeys {
  const ready = prefix + queue;
  return {
    ready,
    delayed: `${ready}:delayed`,
    reserved: `${ready}:reserved`,
    notify: `${ready}:notify`,
  };
}

/** Redis keeps no delivery count, so only `attempts` in the body counts. Contract: R17. */
const NOT_COUNTED: Counting = /* @__PURE__ */ Object.freeze({});

export interface ZsetOptions extends LayoutOptions {
  readonly prefix: string;
  /** How a member's `attempts` is raised: by replacing the digits, or by re-encoding the JSON. */
  readonly reserve: "splice" | "cjson";
}

/** Creates the zset layout, for publishing and consuming. Contract: R1–R49. */
export function zsetLayout(options: ZsetOptions): Layout {
  return {
    ...zsetPublishLayout(options.prefix, options.retryAfter !== null),
    // A snapshot is a tool's one-off read, so it reserves in `keep` mode, which uses no attempt.
    queue: (name, snapshot, maxAttempts) =>
      zsetQueue(name, options, snapshot ? "keep" : options.reserve, maxAttempts),
    unpack: (stored) => ({ body: new Uint8Array(stored), headers: NO_HEADERS }),
  };
}

export function zsetPublishLayout(prefix: string, hasLeases: boolean): PublishLayout {
  const capabilities: Capabilities = Object.freeze({
    headers: false,
    publishDelay: Object.freeze({ kind: "native" }),
    order: "queue",
    keys: false,
    nativeCount: false,
    versionGate: false,
    leases: hasLeases,
    peek: true,
    size: true,
  });
  return {
    capabilities,
    policy: redisPolicy({ layout: "zset" }),
    queue: (name) => ({ publish: createPublish(zsetKeys(name, prefix)) }),
  };
}

function createPublish({ ready, delayed, notify }: ZsetKeys): QueueLayout["publish"] {
  return (messages, nowMs): Command => {
    // Either all of the messages are delayed or none is, so the first one decides.
    if (!isDelayed(messages[0]!)) {
      const args = toArguments(messages.map(({ body }) => body));
      return { script: ZSET_PUSH, keys: [ready, notify], args };
    }
    const scoresAndBodies = messages.flatMap((
      { body, delayMs = 0 },
    ) => [String(delayedScore(nowMs, delayMs)), body]);
    return { key: delayed, command: ["ZADD", delayed, ...scoresAndBodies] };
  };
}

function zsetQueue(
  name: string,
  options: ZsetOptions,
  reserveMode: "splice" | "cjson" | "keep",
  maxAttempts: number | undefined,
): QueueLayout {
  const { prefix, retryAfter } = options;
  const { ready, delayed, reserved: reservedKey, notify } = zsetKeys(name, prefix);
  const crashesKey = `${reservedKey}:crashes`;
  // The script edits large messages in the scratch key, which exists only while the script runs.
  const keys = [ready, reservedKey, notify, delayed, `${reservedKey}:scratch`, crashesKey];
  const migrationLimit = String(options.migrationBatchSize);
  const requeueExpiredFlag = retryAfter === null ? "0" : "1";
  const maxBytes = String(MAX_BATCH_BYTES);
  const attemptLimit = String(maxAttempts ?? "");
  // Numbers the messages that return to the head of the ready list, so that they keep their order.
  let returnOrder = 0;

  return {
    keys,
    crashesKey,
    // Disables prefetch, because a crash would use up each prefetched message's only attempt.
    fixedWindow: maxAttempts === 1 && retryAfter !== null,
    wakeKey: notify,
    keysByState: { ready, delayed, inFlight: reservedKey },
    page: (key, start, stop) => [
      key === ready ? "LRANGE" : "ZRANGE",
      key,
      `${start}`,
      `${stop}`,
    ],

    publish: createPublish({ ready, delayed, reserved: reservedKey, notify }),

    publishDue: (messages) => ({
      script: PUSH_DUE,
      keys: [ready, notify],
      args: toArguments(messages.map(({ body }) => body)),
    }),

    publishToHead: (messages) => ({
      script: PUSH_TO_HEAD,
      keys: [ready, notify],
      args: toArguments(messages.map(({ body }) => body)),
    }),

    settleAndReserve(max, settles, nowMs, extraLeaseMs = 0): WorkCall {
      const nowSeconds = toWholeSeconds(nowMs);
      // The Redis deadline is the end of the lease. `lua/zset_work.lua` stores it.
      const deadline = toWholeSeconds(nowMs + extraLeaseMs) + (retryAfter ?? Infinity);
      const fixedArgs = [
        String(max),
        String(nowSeconds),
        formatScore(deadline),
        migrationLimit,
        requeueExpiredFlag,
        maxBytes,
        reserveMode,
        attemptLimit,
      ];
      return {
        script: ZSET_WORK,
        keys,
        lastKeyIsOptional: true,
        args: appendSettles(fixedArgs, settles),
        reserved: (bodies, kinds) =>
          withMarks(kinds, (letters) => toReservations(name, bodies, letters, deadline * 1_000)),
      };
    },

    // The script's codes: `a` acknowledges, `h` returns an unstarted message to the ready list's
    // head, and `r` requeues through the delayed set, even with no delay. A retry writes its new
    // body. A release or return writes the original message, as cjson (Redis's JSON library) may
    // have altered the member. Contract: R42, R43.
    settle(reservation, settlement, nowMs) {
      const { delivery } = reservation;
      if (settlement.kind === "ack") return { reserved: reservation, kind: "a", rest: [] };
      if (settlement.kind === "return" && settlement.unstarted) {
        return { reserved: reservation, kind: "h", rest: [delivery.body], place: returnOrder++ };
      }
      const score = delayedScore(nowMs, settlement.kind === "return" ? 0 : settlement.delayMs);
      const payload = settlement.kind === "retry" ? settlement.body : delivery.body;
      return { reserved: reservation, kind: "r", rest: [String(score), payload] };
    },

    acknowledge: (reservation) => ({
      command: ["ZREM", reservedKey, reservation.member],
      key: reservedKey,
    }),

    deadLetter(reservation, { record, queue }) {
      const deadLetterKeys = zsetKeys(queue, prefix);
      return {
        script: ZSET_DEAD_LETTER,
        keys: [reservedKey, deadLetterKeys.ready, deadLetterKeys.notify],
        args: [reservation.member, record],
      };
    },

    extend(reservation, nowMs) {
      const deadline = toWholeSeconds(nowMs) + (retryAfter ?? Infinity);
      const args = [reservation.member, formatScore(deadline)];
      return { script: EXTEND, keys: [reservedKey], args };
    },

    requeue: (max) => ({
      script: ZSET_REQUEUE,
      keys: [ready, reservedKey, notify],
      args: [String(max)],
    }),
  };
}

/**
 * Builds the reservations from a reply. Each message's letter in `kinds` says what `bodies` has for
 * it:
 *
 * - `s` (spliced): only the member. `decrementAttempts` restores the message by decrementing its
 *   `attempts`.
 * - `c` (re-encoded by cjson): the message, then the member.
 * - `k` (kept unchanged) or `p` (poison: undecodable): one value, both the message and the member.
 */
function toReservations(
  queue: string,
  bodies: readonly Uint8Array[],
  kinds: string,
  endsAtMs: number,
): Reservation[] {
  const toDelivery = (body: Uint8Array): Delivery =>
    endsAtMs < Infinity
      ? { queue, body, headers: NO_HEADERS, counting: NOT_COUNTED, leaseUntilMs: endsAtMs }
      : { queue, body, headers: NO_HEADERS, counting: NOT_COUNTED };
  const messages: Reservation[] = [];
  const copies = copyValues(bodies);
  let bodyIndex = 0;
  for (const kind of kinds) {
    const body = kind === "s"
      ? decrementAttempts(copies[bodyIndex]!.bytes)
      : copies[bodyIndex]!.bytes;
    if (kind === "c") bodyIndex++;
    // `decrementAttempts` may have modified the copied bytes, so the fallback is the reply's own bytes.
    const member = copies[bodyIndex]!.text ?? bodies[bodyIndex]!;
    bodyIndex++;
    const delivery = kind === "p" ? { ...toDelivery(body), undecodable: true } : toDelivery(body);
    messages.push({ delivery, endsAtMs, member });
  }
  return messages;
}
