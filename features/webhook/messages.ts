/**
 * Passes pushed messages through the pipeline of a client. A worker receives them from a list, and each
 * settlement becomes a result for the sender.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { InvalidPayloadError, SettleWriteError, UnknownUrnError } from "../../core/errors.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { messageOf } from "../../core/thrown.ts";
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
import { sleep } from "../../internal/util/time_outs.ts";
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
   * The headers for the handler. The replay marker is removed.
   *
   * @default {{}}
   */
  // Contract: C203.
  readonly headers?: Readonly<Record<string, string>>;
  /**
   * The sender's count of deliveries, from 1. Without it, a retry does not count towards `maxAttempts`.
   *
   * @default {1}
   */
  readonly attempt?: number;
  /**
   * The FIFO group, session or ordering key. Messages with the same key run one at a time. If one
   * of them is not removed from the sender, the later ones get `retry` without running.
   *
   * @default {"none: the message has no order"}
   */
  readonly key?: string;
  /**
   * The schema version that the broker carries beside the body. A message of another version is not read.
   *
   * @default {none}
   */
  readonly schemaVersion?: string;
  /**
   * The delivery as the client's transport has read it. A dead letter is made from it, and so keeps
   * the broker's own attributes.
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
  /** The message cannot be handled and the client has no dead-letter queue. The sender must keep it. */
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
   * Timeout of the call, in milliseconds. Unfinished messages then get `retry`. The signals of
   * running handlers abort a tenth of that time earlier, at most a second. A last attempt that has
   * had half of the time fails then, as at the timeout of its handler.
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
   * True when the messages come from your own queue, so that their replay markers are trusted.
   *
   * @default {false}
   */
  readonly keepReplay?: boolean;
  /**
   * Called before the result is returned, with the index of each message that gets `retry` without
   * having failed: it only waited, or its handler asked for a delay.
   *
   * @default {none}
   */
  readonly onWaited?: (index: number) => void;
}

/** The checks of {@linkcode PushOptions}. */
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

/** Timeout of the write of a dead-letter record, in milliseconds. The sender waits meanwhile. */
const WRITE_TIMEOUT_MS = 10_000;
const RETRY_NOW: PushResult = { status: "retry", delayMs: 0 };

/**
 * Handles messages whose sender you have authenticated, for instance a batch of Cloudflare Queues.
 * Plugins, schemas, timeouts and events work as in `run()`. The client connects only to publish.
 *
 * @param bq The client with the handlers.
 * @param messages The messages; handlers start in this order.
 * @param options Queue, concurrency and timeout.
 * @returns One result for each message, in the same order. If the client is closed, the result is
 *   `retry`.
 * @throws {BabelQueueError} `invalid_option` for an invalid option or message; no handler has run.
 *
 * @example Reject a body that is no envelope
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

/** As {@linkcode receiveMessages}; `rejected` gets the cause of each rejection, fit for the sender. */
export async function receivePushed(
  bq: BabelQueue,
  messages: readonly PushedMessage[],
  options: ReceiveOptions,
  rejected: (index: number, cause: string) => void,
): Promise<PushResult[]> {
  const checks = { ...PUSH_CHECKS, ordered: flag, keepReplay: flag, onWaited: callable };
  const { onWaited, ...given } = checkOptions(options, checks);
  if (!Array.isArray(messages)) refuseOption("messages", messages, "an array");
  bq.internals.assertPushable?.();
  const checked = Array.from(messages, checkMessage);
  // A message that the worker does not settle stays with the sender.
  const results: PushResult[] = checked.map(() => RETRY_NOW);
  if (checked.length === 0) return results;
  const { timeoutMs = Infinity } = given;
  const { clock } = bq.internals;
  // The rest of the time is for hooks, and then for dead-letter records.
  const restMs = Math.min(timeoutMs / 10, 1_000);
  const hookMs = restMs * 0.75;
  const endMs = clock.elapsed() + timeoutMs - restMs;
  const force = new AbortController();
  // Handlers that never wait for I/O let no timer fire, so each settle looks at the clock too.
  const endIfLate = (): void => {
    if (clock.elapsed() >= endMs) force.abort();
  };
  const waited = new Set(checked.keys());
  const failed = new Set<number>();
  const working = bq.internals.consumeFrom({
    policy: pushPolicy(bq.transport.policy, checked),
    subscribe: (queue, { lost }) => {
      const deliveries = checked.map((message) => toDelivery(queue, message, given));
      const list = listSubscription(bq, checked, deliveries, lost, results, rejected);
      return Promise.resolve({
        ...list,
        async receive(max, waitMs) {
          const taken = await list.receive(max, waitMs);
          for (const delivery of taken) waited.delete(deliveries.indexOf(delivery));
          return taken;
        },
        settle(batch) {
          for (const { delivery, settlement } of batch) {
            const index = deliveries.indexOf(delivery);
            // A return also follows a handler that is cut off, and a record that cannot be written.
            const asksToWait = settlement.kind === "return"
              ? settlement.unstarted || !(force.signal.aborted || failed.has(index))
              : settlement.kind === "release";
            (asksToWait ? waited : failed).add(index);
          }
          const settled = list.settle(batch);
          endIfLate();
          return settled;
        },
      });
    },
  }, { ...given, maxMessages: checked.length, forceSignal: force.signal, hookMs });
  let turnMs = 0;
  if (timeoutMs === Infinity) turnMs = await working;
  else {
    if (!await sleep(clock, timeoutMs - restMs, working)) force.abort();
    if (await sleep(clock, restMs, working)) turnMs = await working;
  }
  for (const index of waited) if (results[index]!.status === "retry") onWaited?.(index);
  // A message that came again before its turn would only be sent away, and the sender counts each time.
  const paced = results.map((result): PushResult =>
    result.status === "retry" && result.delayMs < turnMs
      ? { status: "retry", delayMs: turnMs }
      : result
  );
  return given.ordered === false ? paced : inOrder(checked, paced);
}

/** A batch handler can finish a message behind one of its key that failed. It stays with the sender too. */
function inOrder(messages: readonly PushedMessage[], results: readonly PushResult[]): PushResult[] {
  const stopped = new Map<string | undefined, PushResult>();
  return results.map((result, index) => {
    const { key } = messages[index]!;
    if (result.status === "done") return stopped.get(key) ?? result;
    if (key !== undefined && result.status !== "deadLettered" && !stopped.has(key)) {
      stopped.set(key, result.status === "retry" ? result : RETRY_NOW);
    }
    return result;
  });
}

/** Checks the message at an index of a batch. */
export function checkMessage(message: PushedMessage, index: number): PushedMessage {
  const checked = checkOptions(message, MESSAGE_CHECKS, `messages[${index}].`);
  MESSAGE_CHECKS.body(`messages[${index}].body`, checked.body);
  return checked;
}

/** The sender delays retries and keeps rejected messages. The broker names the dead-letter queue. */
function pushPolicy(
  broker: SettlementPolicy,
  messages: readonly PushedMessage[],
): SettlementPolicy {
  return {
    broker: "webhook",
    deadLetterQueue: (queue, suffix) => broker.deadLetterQueue(queue, suffix),
    originalQueue: "meta",
    // The option `queue` may be a mere label, to which a redrive could not publish. The broker's
    // rule applies only if the messages really came from that queue, as Lambda's records can show.
    originalQueueOf: (queue) =>
      messages.every(({ from }) => from?.queue === queue)
        ? broker.originalQueueOf?.(queue) ?? broker.originalQueue
        : undefined,
    retry: "possible",
    retryDelay: { kind: "native" },
    release: "unbounded",
    poison: { deletable: true, off: "native", optedOut: "native" },
    gatedOff: "native",
    exhaustedOff: "native",
    writeFailed: { kind: "return", localDelayMs: 0 },
    // The sender waits for the answer, so it does the backing off.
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
    counting: { floor: attempt - 1 },
  };
}

function listSubscription(
  bq: BabelQueue,
  messages: readonly PushedMessage[],
  deliveries: readonly Delivery[],
  lost: SubscribeOptions["lost"],
  results: PushResult[],
  rejected: (index: number, cause: string) => void,
): Subscription {
  const indexes = new Map(deliveries.map((delivery, index) => [delivery, index]));
  const unreceived = new Set(deliveries);
  const unsettled = new Set(deliveries);
  /** The later messages of a key must not come back before one that stays with the sender. */
  const stopKey = (index: number, result: PushResult): void => {
    const { orderingUnit } = deliveries[index]!;
    if (orderingUnit === undefined) return;
    for (const later of deliveries.slice(index + 1)) {
      if (later.orderingUnit !== orderingUnit || !unsettled.delete(later)) continue;
      results[indexes.get(later)!] = result;
      if (!unreceived.delete(later)) lost(later, new Error("an earlier message of its key failed"));
    }
  };
  return {
    maxConcurrentReceives: 1,
    lookAhead: deliveries.length,
    receive(max) {
      const taken: Delivery[] = [];
      for (const delivery of unreceived) {
        if (taken.length === max) break;
        unreceived.delete(delivery);
        taken.push(delivery);
      }
      return Promise.resolve(taken);
    },
    settle: (batch) =>
      batch.map(async (entry) => {
        const { delivery, settlement } = entry;
        const index = indexes.get(delivery)!;
        unsettled.delete(delivery);
        const result = results[index] = await settle(bq, entry, messages[index]!.from);
        if (result.status === "retry") stopKey(index, result);
        if (result.status === "rejected") stopKey(index, RETRY_NOW);
        if (settlement.kind === "deadLetterNatively") {
          rejected(index, causeOf(delivery, settlement.reason, settlement.description));
        }
        return "settled" as const;
      }),
    close: () => Promise.resolve(),
  };
}

/** The sender may know what is wrong with its own message, but not the error of a handler. */
function causeOf({ body, queue }: Delivery, reason: string, description: string = ""): string {
  if (reason === "poison") return description;
  if (reason === "unsupported schema version") return reason;
  const { urn } = readEnvelope(body);
  const isOfMessage = description.startsWith(new InvalidPayloadError(urn, "").message) ||
    description === new UnknownUrnError(urn, queue).message;
  return isOfMessage ? description : `its handler failed (${reason})`;
}

async function settle(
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
      await writeRecord(bq, delivery, settlement.queue, settlement.record, from);
      return { status: "deadLettered" };
  }
}

async function writeRecord(
  bq: BabelQueue,
  { queue: recordOf, body: received, headers, key }: Delivery,
  queue: string,
  body: Uint8Array,
  from: Delivery | undefined,
): Promise<void> {
  const record = {
    recordOf,
    ...(body === received && { verbatim: true as const }),
    ...(from && { from }),
  };
  const message = { queue, id: "", body, headers, record, ...(key !== undefined && { key }) };
  try {
    const result = (await bq.internals.sendEncoded([message], { timeoutMs: WRITE_TIMEOUT_MS }))[0]!;
    if (result.status !== "confirmed") throw result.error;
  } catch (cause) {
    const why = `Cannot write a dead letter to '${queue}': ${messageOf(cause)}`;
    throw new SettleWriteError(why, { cause, tooLarge: isTooLargeError(cause) });
  }
}
