/**
 * The legacy layout, which stores a queue in plain lists as the Go, Python and Node SDKs do.
 *
 * Reserving a message moves it from the _ready list_ to the _processing list_, and records the end
 * of its lease in a sorted set of _deadlines_. The _member_ of that set is `token:value`. The
 * random token keeps a late acknowledgement from removing another worker's identical value. A
 * message with headers is stored as a _frame_: a JSON object that wraps the headers and the body.
 *
 * @module
 */

import {
  type Capabilities,
  type Counting,
  type Outgoing,
  outgoingHeaders,
  recordHeaders,
  toHex,
} from "@bq/core/transport";
import {
  EXTEND,
  LEGACY_DEAD_LETTER,
  LEGACY_REQUEUE,
  LEGACY_REQUEUE_VALUES,
  LEGACY_WORK,
  PUSH_DUE,
  PUSH_TO_HEAD,
} from "../lua/scripts.ts";
import { frame, unframe } from "../message.ts";
import { redisPolicy } from "../policy.ts";
import {
  appendSettles,
  formatScore,
  hasHeaders,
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
import { type Copy, copyValues, toArguments } from "./values.ts";

/** The keys of one queue in the legacy layout. */
// The key names are fixed by the layout. Contract: R60.
export interface LegacyKeys {
  /** List of ready messages. */
  readonly ready: string;
  /** List of in-flight messages. */
  readonly processing: string;
  /** Sorted set of their deadlines. */
  readonly deadlines: string;
}

/**
 * Returns the key names of a queue in the legacy layout.
 *
 * @param queue Logical name of the queue.
 * @param processingSuffix Suffix of the processing list.
 * @returns The keys of its ready list, processing list and deadlines.
 */
// The key names are fixed by the layout. Contract: R60.
export function legacyKeys(queue: string, processingSuffix: string = ":processing"): LegacyKeys {
  const processing = queue + processingSuffix;
  return { ready: queue, processing, deadlines: `${processing}:deadlines` };
}

export interface LegacyOptions extends LayoutOptions {
  /** Appended to the queue's name to form the key of the processing list. */
  readonly processingSuffix: string;
  /** Returns random bytes that are suitable for unique tokens. */
  bytes(length: number): Uint8Array;
}

/** Redis keeps no delivery count, so only `attempts` in the body counts. Contract: R77. */
const NOT_COUNTED: Counting = /* @__PURE__ */ Object.freeze({});

/** Creates the legacy layout, for publishing and consuming. Contract: R60–R85. */
export function legacyLayout(options: LegacyOptions): Layout {
  const tokenPool = new UniqueTokens(options.bytes);
  return {
    ...legacyPublishLayout(options.retryAfter !== null),
    queue: (name) => legacyQueue(name, options, tokenPool),
    unpack: (stored) => unframe(new Uint8Array(stored)),
  };
}

export function legacyPublishLayout(hasLeases: boolean): PublishLayout {
  const capabilities: Capabilities = Object.freeze({
    headers: true,
    publishDelay: Object.freeze({
      kind: "none",
      why: "the legacy layout cannot delay a message (the zset layout can: " +
        "set `layout: 'zset'` here and in the workers)",
    }),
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
    policy: redisPolicy({ layout: "legacy" }),
    queue: (name) => ({ publish: createPublish(legacyKeys(name).ready) }),
  };
}

function toListElement(message: Outgoing): Uint8Array {
  return frame(message.body, outgoingHeaders(message));
}

function createPublish(readyKey: string): QueueLayout["publish"] {
  return (messages) => {
    const elements = messages.map(toListElement);
    // `frame` returns the body itself if it is not UTF-8, or if none of the headers is usable.
    const dropsHeaders = messages.some((message, index) =>
      elements[index] === message.body && hasHeaders(message)
    );
    return { key: readyKey, command: ["RPUSH", readyKey, ...toArguments(elements)], dropsHeaders };
  };
}

function legacyQueue(name: string, options: LegacyOptions, tokenPool: UniqueTokens): QueueLayout {
  const { retryAfter } = options;
  const { ready, processing, deadlines } = legacyKeys(name, options.processingSuffix);
  const crashesKey = `${processing}:crashes`;
  const keys = [ready, processing, deadlines, crashesKey];
  const sweepLimit = String(options.migrationBatchSize);
  const maxBytes = String(MAX_BATCH_BYTES);
  // Numbers the messages that return to the head of the ready list, so that they keep their order.
  let nextReturnOrder = 0;

  return {
    keys,
    crashesKey,
    keysByState: { ready, delayed: null, inFlight: processing },
    page: (key, start, stop) => ["LRANGE", key, `${start}`, `${stop}`],

    publish: createPublish(ready),

    publishDue: (messages) => ({
      script: PUSH_DUE,
      keys: [ready],
      args: toArguments(messages.map(toListElement)),
    }),

    publishToHead: (messages) => ({
      script: PUSH_TO_HEAD,
      keys: [ready],
      args: toArguments(messages.map(toListElement)),
    }),

    settleAndReserve(max, settles, nowMs, extraLeaseMs = 0): WorkCall {
      const nowSeconds = toWholeSeconds(nowMs);
      // The Redis deadline is the end of the lease. `lua/legacy_work.lua` stores it.
      const deadlineSeconds = toWholeSeconds(nowMs + extraLeaseMs) + (retryAfter ?? Infinity);
      const tokens = tokenPool.take(Math.max(0, max));
      const fixedArgs = [
        String(max),
        String(nowSeconds),
        formatScore(deadlineSeconds),
        sweepLimit,
        maxBytes,
        tokens.join(""),
      ];
      return {
        script: LEGACY_WORK,
        keys,
        lastKeyIsOptional: true,
        args: appendSettles(fixedArgs, settles),
        reserved(storedElements, kinds) {
          tokenPool.keepUnused(tokens.slice(storedElements.length));
          return withMarks(
            kinds,
            () =>
              copyValues(storedElements).map((element, index) =>
                toReservation(name, element, tokens[index]!, deadlineSeconds * 1_000)
              ),
          );
        },
      };
    },

    // The script's codes: `a` acknowledges, `h` returns to the head, `u` requeues unchanged, and
    // `r` requeues with a new value.
    settle(reserved, settlement) {
      if (settlement.kind === "ack") return { reserved, kind: "a", rest: [] };
      if (settlement.kind === "return" && settlement.unstarted) {
        return { reserved, kind: "h", rest: [], place: nextReturnOrder++ };
      }
      // The script requeues the stored element unchanged, with its frame. Contract: R43, R83.
      if (settlement.kind !== "retry") return { reserved, kind: "u", rest: [] };
      return { reserved, kind: "r", rest: [frame(settlement.body, reserved.delivery.headers)] };
    },

    deadLetter(reserved, { record, queue }) {
      const element = frame(record, recordHeaders(reserved.delivery.headers));
      return {
        script: LEGACY_DEAD_LETTER,
        keys: [processing, deadlines, queue],
        args: [reserved.member, element],
      };
    },

    extend(reserved, nowMs) {
      const deadlineSeconds = toWholeSeconds(nowMs) + (retryAfter ?? Infinity);
      const args = [reserved.member, formatScore(deadlineSeconds)];
      return { script: EXTEND, keys: [deadlines], args };
    },

    // This script takes every key except the last, `crashesKey`.
    requeue: (max) => ({ script: LEGACY_REQUEUE, keys: keys.slice(0, -1), args: [String(max)] }),

    values: {
      deadlines,
      requeue: (values) => ({
        script: LEGACY_REQUEUE_VALUES,
        keys: [ready, processing],
        args: [...values],
      }),
    },
  };
}

/** The member is the token plus the whole stored element, frame included. Contract: R67, R82. */
function toReservation(queue: string, element: Copy, token: string, endsAtMs: number): Reservation {
  const { bytes, text } = element;
  const member = text === undefined ? prependAscii(`${token}:`, bytes) : `${token}:${text}`;
  const { body, headers } = unframe(bytes);
  const lease = endsAtMs < Infinity ? { leaseUntilMs: endsAtMs } : {};
  return { delivery: { queue, body, headers, counting: NOT_COUNTED, ...lease }, endsAtMs, member };
}

function prependAscii(text: string, bytes: Uint8Array): Uint8Array {
  const result = new Uint8Array(text.length + bytes.length);
  for (let i = 0; i < text.length; i++) result[i] = text.charCodeAt(i);
  result.set(bytes, text.length);
  return result;
}

/** Number of random bytes in a token. Contract: R66. */
const TOKEN_BYTES = 12;

/**
 * Generates random tokens of 32 hexadecimal digits, one per reservation.
 *
 * Digits 17 to 24 repeat the first eight, so that the sweep in `lua/legacy_work.lua` can recognize
 * this library's leases. Other SDKs let a lease expire to delay a retry, which is not a crash.
 */
export class UniqueTokens {
  readonly #randomBytes: (length: number) => Uint8Array;
  #unusedTokens: string[] = [];

  /** @param randomBytes Must be suitable for unique tokens. */
  constructor(randomBytes: (length: number) => Uint8Array) {
    this.#randomBytes = randomBytes;
  }

  /** Returns `count` tokens: first any that `keepUnused` took back, then new ones. */
  take(count: number): string[] {
    const tokens = this.#unusedTokens.splice(0, count);
    const missingCount = count - tokens.length;
    if (missingCount > 0) {
      const random = toHex(this.#randomBytes(TOKEN_BYTES * missingCount));
      for (let i = 0; i < missingCount; i++) {
        const digits = random.slice(2 * i * TOKEN_BYTES, 2 * (i + 1) * TOKEN_BYTES);
        tokens.push(digits.slice(0, 16) + digits.slice(0, 8) + digits.slice(16));
      }
    }
    return tokens;
  }

  /** Takes back tokens that the server did not use, so that empty polls need no new tokens. */
  keepUnused(tokens: readonly string[]): void {
    this.#unusedTokens.unshift(...tokens);
  }
}
