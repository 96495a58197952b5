/**
 * The legacy layout: a ready list, a processing list, and a sorted set of deadlines.
 *
 * @module
 */

import {
  type Capabilities,
  type Counting,
  type Outgoing,
  outgoingHeaders,
  recordHeaders,
} from "@bq/core/transport";
import {
  EXTEND,
  LEGACY_DEAD_LETTER,
  LEGACY_REQUEUE,
  LEGACY_REQUEUE_VALUES,
  LEGACY_WORK,
  PUSH_DUE,
} from "../lua/scripts.ts";
import { frame, unframe } from "../message.ts";
import { redisPolicy } from "../policy.ts";
import {
  appendSettles,
  hasHeaders,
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
import { argumentsOf, copiesOf, type Copy } from "./values.ts";

/** The keys of one queue in the legacy layout. */
// Contract: R60.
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
 * @returns The names.
 */
// Contract: R60.
export function legacyKeys(queue: string, processingSuffix: string = ":processing"): LegacyKeys {
  const processing = queue + processingSuffix;
  return { ready: queue, processing, deadlines: `${processing}:deadlines` };
}

/** Options of the legacy layout. */
export interface LegacyOptions extends LayoutOptions {
  /** Suffix of the processing list. */
  readonly processingSuffix: string;
  /** Random bytes fit for a token. */
  bytes(length: number): Uint8Array;
}

/** The count of this layout is the one in the body. Contract: R77. */
const NOT_COUNTED: Counting = /* @__PURE__ */ Object.freeze({});

/** Makes the legacy layout. Contract: R60–R85. */
export function legacyLayout(options: LegacyOptions): Layout {
  const pool = new UniqueTokens(options.bytes);
  return {
    ...legacyPublishLayout(options.retryAfter !== null),
    queue: (name) => legacyQueue(name, options, pool),
    unpack: (stored) => unframe(new Uint8Array(stored)),
  };
}

/** Makes the part of the legacy layout that publishes. */
export function legacyPublishLayout(leases: boolean): PublishLayout {
  const capabilities: Capabilities = Object.freeze({
    headers: true,
    publishDelay: Object.freeze({
      kind: "none",
      why: "the legacy layout cannot delay a message; the zset layout can, `layout: 'zset'`, " +
        "if the workers switch to it too",
    }),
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
    policy: redisPolicy({ layout: "legacy" }),
    queue: (name) => ({ publish: publishingTo(legacyKeys(name).ready) }),
  };
}

function elementOf(message: Outgoing): Uint8Array {
  return frame(message.body, outgoingHeaders(message));
}

function publishingTo(ready: string): QueueLayout["publish"] {
  return (messages) => {
    const elements = messages.map(elementOf);
    const dropsHeaders = messages.some((message, at) =>
      elements[at] === message.body && hasHeaders(message)
    );
    return { key: ready, command: ["RPUSH", ready, ...argumentsOf(elements)], dropsHeaders };
  };
}

function legacyQueue(name: string, options: LegacyOptions, pool: UniqueTokens): QueueLayout {
  const { retryAfter } = options;
  const { ready, processing, deadlines } = legacyKeys(name, options.processingSuffix);
  const crashesKey = `${processing}:crashes`;
  const keys = [ready, processing, deadlines, crashesKey];
  const batch = String(options.migrationBatchSize);
  const cap = String(MAX_BATCH_BYTES);
  let returns = 0;

  return {
    keys,
    crashesKey,
    places: { ready, delayed: null, inFlight: processing },
    page: (place, start, stop) => ["LRANGE", place, `${start}`, `${stop}`],

    publish: publishingTo(ready),

    publishDue: (messages) => ({
      script: PUSH_DUE,
      keys: [ready],
      args: argumentsOf(messages.map(elementOf)),
    }),

    settleAndReserve(max, settles, nowMs, withinMs = 0): WorkCall {
      const now = secondsOf(nowMs);
      // Computes the Redis deadline; lua/legacy_work.lua writes it.
      const deadline = secondsOf(nowMs + withinMs) + (retryAfter ?? Infinity);
      const tokens = pool.take(Math.max(0, max));
      const head = [String(max), String(now), scoreText(deadline), batch, cap, tokens.join("")];
      return {
        script: LEGACY_WORK,
        keys,
        lastKeyIsOptional: true,
        args: appendSettles(head, settles),
        reserved(stored, kinds) {
          pool.keepUnused(tokens.slice(stored.length));
          return withMarks(
            kinds,
            () =>
              copiesOf(stored).map((element, index) =>
                reservedOf(name, element, tokens[index]!, deadline * 1_000)
              ),
          );
        },
      };
    },

    settle(reserved, settlement) {
      if (settlement.kind === "ack") return { reserved, kind: "a", rest: [] };
      if (settlement.kind === "return" && settlement.unstarted) {
        return { reserved, kind: "h", rest: [], place: returns++ };
      }
      // The script requeues the stored element with its frame. Contract: R43, R83.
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
      const deadline = secondsOf(nowMs) + (retryAfter ?? Infinity);
      const args = [reserved.member, scoreText(deadline)];
      return { script: EXTEND, keys: [deadlines], args };
    },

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

/** Makes a reservation, whose member is a token and the stored element, frame included. Contract: R67, R82. */
function reservedOf(queue: string, element: Copy, token: string, endsAtMs: number): Reserved {
  const { bytes, text } = element;
  const member = text === undefined ? prefixed(`${token}:`, bytes) : `${token}:${text}`;
  const { body, headers } = unframe(bytes);
  const lease = endsAtMs < Infinity ? { leaseUntilMs: endsAtMs } : {};
  return { delivery: { queue, body, headers, counting: NOT_COUNTED, ...lease }, endsAtMs, member };
}

/** Puts an ASCII text before bytes. */
function prefixed(text: string, bytes: Uint8Array): Uint8Array {
  const whole = new Uint8Array(text.length + bytes.length);
  for (let at = 0; at < text.length; at++) whole[at] = text.charCodeAt(at);
  whole.set(bytes, text.length);
  return whole;
}

/** Number of random bytes in a token. Contract: R66. */
const TOKEN_BYTES = 16;
const HEX: readonly string[] = /* @__PURE__ */ Array.from(
  { length: 256 },
  (_, byte) => byte.toString(16).padStart(2, "0"),
);

/** Makes unique tokens, one for each reservation. */
export class UniqueTokens {
  readonly #bytes: (length: number) => Uint8Array;
  #unused: string[] = [];

  /** @param bytes Random bytes fit for a token. */
  constructor(bytes: (length: number) => Uint8Array) {
    this.#bytes = bytes;
  }

  /** Returns `count` unused tokens. */
  take(count: number): string[] {
    const taken = this.#unused.splice(0, count);
    const missing = count - taken.length;
    if (missing > 0) {
      const random = this.#bytes(TOKEN_BYTES * missing);
      for (let i = 0; i < missing; i++) {
        let token = "";
        for (let j = 0; j < TOKEN_BYTES; j++) token += HEX[random[i * TOKEN_BYTES + j]!];
        taken.push(token);
      }
    }
    return taken;
  }

  /** Keeps tokens that the server did not use, so that polls of an empty queue need no new ones. */
  keepUnused(tokens: readonly string[]): void {
    this.#unused.unshift(...tokens);
  }
}
