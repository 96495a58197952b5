/**
 * Runs handlers on messages that a platform has pushed, such as a webhook request or a serverless
 * batch. A short-lived worker receives them from an in-memory subscription, so they pass through
 * the same pipeline as any other message. Each settlement becomes a `PushResult`, which tells the
 * _sender_ (the platform) whether to delete, redeliver or keep the message.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { InvalidPayloadError, SettleWriteError, UnknownUrnError } from "../../core/errors.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { catchRejection, messageOf } from "../../core/thrown.ts";
import { stripReplay } from "../redrive/mod.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import {
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  type OptionCheck,
  plainName,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { isTooLargeError } from "../../transports/kit/rules.ts";
import { sleep } from "../../internal/util/timeouts.ts";
import type {
  Delivery,
  SettleEntry,
  SubscribeOptions,
  Subscription,
} from "../../transports/kit/transport.ts";
import { readEnvelope } from "../../core/reading.ts";

/** A message that a platform has pushed. */
export interface PushedMessage {
  /** The envelope, byte for byte. */
  readonly body: Uint8Array | string;
  /**
   * The headers for the handler. The replay marker is removed, unless `keepReplay` is set.
   *
   * @default {{}}
   */
  // The marker is not authenticated, so it is removed at this trust boundary. Contract: C203.
  readonly headers?: Readonly<Record<string, string>>;
  /**
   * The sender's delivery count, starting at 1. Without it, retries do not count towards
   * `maxAttempts`.
   *
   * @default {1}
   */
  readonly attempt?: number;
  /**
   * The FIFO group, session or ordering key. Messages with the same key run one at a time. If one
   * of them has to stay with the sender, the later ones get `retry` without running.
   *
   * @default {"none: the message has no order"}
   */
  readonly key?: string;
  /**
   * The schema version from the broker's metadata. A message of another version is not parsed.
   *
   * @default {none}
   */
  readonly schemaVersion?: string;
  /**
   * The delivery as the client's transport read it. A dead letter is created from this delivery,
   * and so keeps the broker's native attributes.
   *
   * @default {none}
   */
  readonly from?: Delivery;
}

/** The result of one pushed message. */
export type PushResult =
  /** The message needs no further delivery: it was handled or dead-lettered. */
  | { readonly status: "done" | "deadLettered" }
  /** The sender must deliver the message again, after `delayMs` milliseconds. */
  | { readonly status: "retry"; readonly delayMs: number }
  /** The message cannot be handled, and there is no dead-letter queue. The sender must keep it. */
  | { readonly status: "rejected"; readonly reason: string };

/** Options for pushed messages. */
export interface PushOptions {
  /**
   * The queue name for handler routes, `ctx.queue` and the dead-letter queue.
   *
   * @default {the client's queue}
   */
  readonly queue?: string;
  /**
   * Maximum number of concurrent handlers in this call.
   *
   * @default {the client's concurrency}
   */
  readonly concurrency?: number;
  /**
   * Timeout of the whole call. Messages that are unfinished by then get `retry`. The signals of
   * running handlers abort earlier, by a tenth of the timeout or one second, whichever is less. If
   * a message's last attempt has had half of the time by then, it fails as a handler timeout.
   *
   * @default {no limit}
   */
  readonly timeoutMs?: number;
}

/** Options of {@linkcode receiveMessages}. */
export interface ReceiveOptions extends PushOptions {
  /**
   * False if messages with the same key do not need to run in order.
   *
   * @default {true}
   */
  readonly ordered?: boolean;
  /**
   * Set it to true if the messages come from your own queue, so that replay markers are trusted.
   *
   * @default {false}
   */
  readonly keepReplay?: boolean;
  /**
   * Called before the results are returned, with the index of each message that gets `retry`
   * without having failed: either it only waited, or its handler asked for a delay.
   *
   * @default {none}
   */
  readonly onWaited?: (index: number) => void;
}

export const PUSH_CHECKS: Readonly<Record<keyof PushOptions, OptionCheck>> = {
  queue: plainName,
  concurrency: integer(1),
  timeoutMs: duration(1),
};

const MESSAGE_CHECKS: Readonly<Record<keyof PushedMessage, OptionCheck>> = {
  body: (name, value) => {
    if (typeof value !== "string" && !isBytes(value)) {
      refuseOption(name, value, "a string or a Uint8Array");
    }
  },
  headers: (name, value) => {
    if (typeof value !== "object" || Array.isArray(value)) refuseOption(name, value, "an object");
  },
  attempt: integer(1),
  key: text,
  schemaVersion: text,
  from: (name, value) => {
    if (!isBytes(Object(value).body)) refuseOption(name, value, "a delivery");
  },
};

/** Timeout for publishing a dead letter. The sender is waiting for the result meanwhile. */
const DEAD_LETTER_TIMEOUT_MS = 10_000;
const RETRY_NOW: PushResult = { status: "retry", delayMs: 0 };

/**
 * Handles messages from a sender that you have authenticated, such as a Cloudflare Queues batch.
 * Plugins, schemas, timeouts and events work as in `run()`. The client connects only to publish.
 *
 * If a rate limit's store is unavailable, the client retries it for about 30 seconds before it
 * returns `retry`. After a `RateLimitError`, the call waits up to a second for the store to record
 * the pause. If the store has not confirmed by then, the client emits `rateLimitStoreFailed`, and
 * other clients may miss the pause. `timeoutMs` limits both waits.
 *
 * @param bq The client with the handlers.
 * @param messages The messages; handlers start in this order.
 * @param options Queue, concurrency and timeout.
 * @returns One result for each message, in the same order. If the client is closed, the result is
 *   `retry`.
 * @throws {BabelQueueError} `invalid_option` for an invalid option or message; no handler has run.
 *
 * @example Reject a body that is not an envelope
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { receiveMessages } from "@bq/core/webhook";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { onEvent() {} });
 * const results = await receiveMessages(bq, [{ body: "not JSON" }]);
 * assert.deepEqual(results, [{ status: "rejected", reason: "poison" }]);
 * await bq.close();
 * ```
 */
export async function receiveMessages(
  bq: BabelQueue,
  messages: readonly PushedMessage[],
  options: ReceiveOptions = {},
): Promise<PushResult[]> {
  return await receivePushed(bq, messages, options, () => {});
}

/** Like {@linkcode receiveMessages}, but tells `onRejected` a cause that the sender may see. */
export async function receivePushed(
  bq: BabelQueue,
  messages: readonly PushedMessage[],
  options: ReceiveOptions,
  onRejected: (index: number, cause: string) => void,
): Promise<PushResult[]> {
  const checks = { ...PUSH_CHECKS, ordered: flag, keepReplay: flag, onWaited: callable };
  const { onWaited, ...pushOptions } = checkOptions(options, checks);
  if (!Array.isArray(messages)) refuseOption("messages", messages, "an array");
  // Throws if a client option, such as `concurrency.fair`, cannot work with pushed messages.
  bq.internals.assertPushable();
  const pushed = Array.from(messages, checkMessage);
  // A message that the worker does not settle stays with the sender.
  const results: PushResult[] = pushed.map(() => RETRY_NOW);
  if (pushed.length === 0) return results;
  const { timeoutMs = Infinity } = pushOptions;
  const { clock } = bq.internals;
  // Handlers are aborted `graceMs` before the timeout. Three quarters of that time are for
  // `onFinalFailure` hooks, and the rest is for publishing dead letters.
  const graceMs = Math.min(timeoutMs / 10, 1_000);
  const hookMs = graceMs * 0.75;
  const abortAtMs = clock.elapsed() + timeoutMs - graceMs;
  const forceStop = new AbortController();
  // If the handlers never wait for I/O, no timer can fire. So each settlement checks the clock too.
  const abortIfLate = (): void => {
    if (clock.elapsed() >= abortAtMs) forceStop.abort();
  };
  const call: PushCall = {
    bq,
    messages: pushed,
    results,
    waitedIndexes: new Set(pushed.keys()),
    triedIndexes: new Set(),
    forceSignal: forceStop.signal,
    abortIfLate,
    onRejected,
  };
  const workerRun = bq.internals.consumeFrom({
    policy: createPushPolicy(bq.transport.policy, pushed),
    subscribe: (queue, { lost }) => {
      const deliveries = pushed.map((message) => toDelivery(queue, message, pushOptions));
      return Promise.resolve(createListSubscription(call, deliveries, lost));
    },
  }, { ...pushOptions, maxMessages: pushed.length, forceSignal: forceStop.signal, hookMs });
  let blockedMs = 0;
  if (timeoutMs === Infinity) blockedMs = await workerRun;
  else {
    if (!await sleep(clock, timeoutMs - graceMs, workerRun)) forceStop.abort();
    if (await sleep(clock, graceMs, workerRun)) blockedMs = await workerRun;
  }
  for (const index of call.waitedIndexes) {
    if (results[index]!.status === "retry") catchRejection("onWaited", onWaited?.(index));
  }
  // A pause or a rate limit blocks the queue for `blockedMs`. An earlier redelivery would only be
  // turned away again, and the sender counts every delivery.
  const delayedResults = results.map((result): PushResult =>
    result.status === "retry" && result.delayMs < blockedMs
      ? { status: "retry", delayMs: blockedMs }
      : result
  );
  return pushOptions.ordered === false ? delayedResults : enforceKeyOrder(pushed, delayedResults);
}

/**
 * Keeps each key's results in order. A batch handler can finish a message even though an earlier
 * message with the same key failed. The later message must then stay with the sender too.
 */
function enforceKeyOrder(
  messages: readonly PushedMessage[],
  results: readonly PushResult[],
): PushResult[] {
  const retryByBlockedKey = new Map<string | undefined, PushResult>();
  return results.map((result, index) => {
    const { key } = messages[index]!;
    if (result.status === "done") return retryByBlockedKey.get(key) ?? result;
    if (key !== undefined && result.status !== "deadLettered" && !retryByBlockedKey.has(key)) {
      retryByBlockedKey.set(key, result.status === "retry" ? result : RETRY_NOW);
    }
    return result;
  });
}

/** Validates one message of a batch. `index` appears in the error message. */
export function checkMessage(message: PushedMessage, index: number): PushedMessage {
  const checked = checkOptions(message, MESSAGE_CHECKS, `messages[${index}].`);
  // `checkOptions` skips absent values, but `body` is required.
  MESSAGE_CHECKS.body(`messages[${index}].body`, checked.body);
  return checked;
}

/**
 * Returns the worker's settlement policy, in which `native` means that the sender does the work: it
 * delays retries and keeps rejected messages. The client's broker names the dead-letter queue.
 */
function createPushPolicy(
  brokerPolicy: SettlementPolicy,
  messages: readonly PushedMessage[],
): SettlementPolicy {
  return {
    broker: "webhook",
    deadLetterQueue: (queue, suffix) => brokerPolicy.deadLetterQueue(queue, suffix),
    originalQueue: "meta",
    // A dead letter records the queue to redrive it to. The `queue` option may be only a label,
    // to which a redrive could not publish. So the broker's rule applies only if the messages
    // really came from that queue, as Lambda's records can show.
    originalQueueOf: (queue) =>
      messages.every(({ from }) => from?.queue === queue)
        ? brokerPolicy.originalQueueOf?.(queue) ?? brokerPolicy.originalQueue
        : undefined,
    retry: "possible",
    retryDelay: { kind: "native" },
    // A Lambda record comes `from` a queue, whose visibility timeout is already a backoff.
    defaultBackoff: messages.some(({ from }) => from !== undefined) ? "none" : undefined,
    release: "unbounded",
    poison: { deletable: true, off: "native", optedOut: "native" },
    gatedOff: "native",
    exhaustedOff: "native",
    writeFailed: { kind: "return", localDelayMs: 0 },
    isVolatile: brokerPolicy.isVolatile,
    // The sender is waiting for the response, so backoff is left to the sender.
    maxHoldMs: 0,
    shutdown: "return",
    brokerCount: "none",
    missingAttempts: "dispatch",
  };
}

function toDelivery(queue: string, message: PushedMessage, options: ReceiveOptions): Delivery {
  const { body, headers, key, schemaVersion, attempt = 1 } = message;
  return {
    queue,
    body: typeof body === "string" ? encodeUtf8(body) : body,
    headers: sanitizeHeaders(options.keepReplay ? headers : stripReplay(headers)),
    ...(key !== undefined && { key }),
    ...(key !== undefined && options.ordered !== false && { orderingUnit: key }),
    ...(schemaVersion !== undefined && { schemaVersion }),
    counting: { floor: attempt - 1 }, // The number of earlier deliveries, by the sender's count.
  };
}

/** One call of `receivePushed`. It outlives a subscription, which the worker may replace. */
interface PushCall {
  readonly bq: BabelQueue;
  readonly messages: readonly PushedMessage[];
  readonly results: PushResult[];
  /** For `onWaited`: messages that the worker has not received, or postponed without a failure. */
  readonly waitedIndexes: Set<number>;
  /** Messages that have had any other settlement. */
  readonly triedIndexes: Set<number>;
  readonly forceSignal: AbortSignal;
  readonly abortIfLate: () => void;
  readonly onRejected: (index: number, cause: string) => void;
}

interface MessageRecord {
  readonly index: number;
  readonly delivery: Delivery;
  stage: "unreceived" | "received" | "settled";
}

/** Creates a subscription that delivers a fixed list, and writes each settlement to `call`. */
function createListSubscription(
  call: PushCall,
  deliveries: readonly Delivery[],
  lost: SubscribeOptions["lost"],
): Subscription {
  const { bq, messages, results, waitedIndexes, triedIndexes, forceSignal, onRejected } = call;
  const records = deliveries.map((delivery, index): MessageRecord => ({
    index,
    delivery,
    stage: "unreceived",
  }));
  const recordByDelivery = new Map(records.map((record) => [record.delivery, record]));

  /**
   * When a message stays with the sender, gives `result` to the later unsettled messages with its
   * key, so that they cannot overtake it. Any that the worker has received are reported as lost.
   */
  const blockKey = ({ index, delivery }: MessageRecord, result: PushResult): void => {
    const { orderingUnit } = delivery;
    if (orderingUnit === undefined) return;
    for (const later of records.slice(index + 1)) {
      if (later.delivery.orderingUnit !== orderingUnit || later.stage === "settled") continue;
      const wasReceived = later.stage === "received";
      later.stage = "settled";
      results[later.index] = result;
      if (wasReceived) {
        lost(later.delivery, new Error("an earlier message with the same key failed"));
      }
    }
  };

  const recordWaitOrTry = ({ delivery, settlement }: SettleEntry): void => {
    const { index } = recordByDelivery.get(delivery)!;
    // A `return` (requeue) does not always mean that the message only waited. It also follows an
    // aborted handler, or a dead letter that could not be written.
    const isWait = settlement.kind === "return"
      ? settlement.unstarted || !(forceSignal.aborted || triedIndexes.has(index))
      : settlement.kind === "release";
    if (isWait) waitedIndexes.add(index);
    else triedIndexes.add(index);
  };

  const settleOne = async (entry: SettleEntry): Promise<"settled"> => {
    const { delivery, settlement } = entry;
    const record = recordByDelivery.get(delivery)!;
    const { index } = record;
    record.stage = "settled";
    const result = await applySettlement(bq, entry, messages[index]!.from);
    results[index] = result;
    if (result.status === "retry") blockKey(record, result);
    if (result.status === "rejected") blockKey(record, RETRY_NOW);
    if (settlement.kind === "deadLetterNatively") {
      onRejected(index, describeRejection(delivery, settlement.reason, settlement.description));
    }
    return "settled";
  };

  let nextIndex = 0;
  return {
    maxConcurrentReceives: 1,
    lookAhead: records.length,
    async receive(max) {
      const received: MessageRecord[] = [];
      for (; nextIndex < records.length && received.length < max; nextIndex++) {
        const record = records[nextIndex]!;
        if (record.stage !== "unreceived") continue;
        record.stage = "received";
        received.push(record);
      }
      // The worker counts microtasks, so removing this one could reorder receives and settlements.
      await Promise.resolve();
      for (const { index } of received) waitedIndexes.delete(index);
      return received.map(({ delivery }) => delivery);
    },
    settle(batch) {
      for (const entry of batch) recordWaitOrTry(entry);
      const settleResults = batch.map(settleOne);
      call.abortIfLate();
      return settleResults;
    },
    close: () => Promise.resolve(),
  };
}

/** Explains a rejection. The sender may see faults in its message, but not a handler's error. */
function describeRejection(
  { body, queue }: Delivery,
  reason: string,
  description: string = "",
): string {
  if (reason === "poison") return description;
  if (reason === "unsupported schema version") return reason;
  const { urn } = readEnvelope(body);
  // The error is available only as text, so compare it with the messages of the two safe errors.
  const isMessageFault = description.startsWith(new InvalidPayloadError(urn, "").message) ||
    description === new UnknownUrnError(urn, queue).message;
  return isMessageFault ? description : `its handler failed (${reason})`;
}

async function applySettlement(
  bq: BabelQueue,
  { delivery, settlement }: SettleEntry,
  from: Delivery | undefined,
): Promise<PushResult> {
  switch (settlement.kind) {
    case "ack":
      return { status: "done" };
    case "retry":
    case "release":
      return { status: "retry", delayMs: settlement.delayMs };
    case "return":
    case "leave":
      return RETRY_NOW;
    case "deadLetterNatively":
      return { status: "rejected", reason: settlement.reason };
    case "deadLetter":
      await publishDeadLetter(bq, delivery, settlement.queue, settlement.record, from);
      // The transport sees only `from`, but the event is built from `delivery`.
      if (from?.deadLetteredTo !== undefined) delivery.deadLetteredTo = from.deadLetteredTo;
      return { status: "deadLettered" };
  }
}

async function publishDeadLetter(
  bq: BabelQueue,
  { queue: failedQueue, body: receivedBody, headers, key }: Delivery,
  queue: string,
  body: Uint8Array,
  from: Delivery | undefined,
): Promise<void> {
  const record = {
    recordOf: failedQueue,
    ...(body === receivedBody && { verbatim: true as const }),
    ...(from && { from }),
  };
  const message = { queue, id: "", body, headers, record, ...(key !== undefined && { key }) };
  try {
    const result =
      (await bq.internals.sendEncoded([message], { timeoutMs: DEAD_LETTER_TIMEOUT_MS }))[0]!;
    if (result.status !== "confirmed") throw result.error;
  } catch (cause) {
    const errorMessage = `Cannot write a dead letter to '${queue}': ${messageOf(cause)}`;
    throw new SettleWriteError(errorMessage, { cause, tooLarge: isTooLargeError(cause) });
  }
}
