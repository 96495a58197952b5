/**
 * The capabilities and the settlement policy of Amazon SQS.
 *
 * @module
 */

import {
  assertQueueName,
  type Capabilities,
  type CompanionSupport,
  projectionOf,
  type PublishDelay,
  type SettlementPolicy,
} from "@bq/core/transport";
import { attributesOf, oversizedOutcome, sizeOfMessage } from "./message.ts";

/** 12 hours, the longest visibility timeout. Contract: S21. */
export const MAX_VISIBILITY_MS = 43_200_000;

/** 11 hours. The handler of a message that has waited so long has the last hour of its visibility timeout. */
const MAX_HOLD_MS = MAX_VISIBILITY_MS - 3_600_000;

/** The messages of one receive. */
const MAX_PREFETCH = 10;

/** 15 minutes. Contract: S4. */
export const MAX_DELAY_MS = 900_000;

/** Ending that the name of every FIFO queue must have. */
const FIFO = ".fifo";

/** A FIFO queue needs a FIFO dead-letter queue, so the suffix goes before the ending. Contract: G34. */
function sqsDeadLetterQueue(queue: string, suffix: string = "-dlq"): string {
  return queue.endsWith(FIFO) ? queue.slice(0, -FIFO.length) + suffix + FIFO : queue + suffix;
}

/**
 * Returns the policy of SQS. A retry changes the visibility and sends nothing. Without
 * dead-lettering, the worker leaves a poison message to the RedrivePolicy of the queue.
 *
 * @returns The frozen policy.
 * @internal Exported for the packages of this library.
 */
// Contract: the table in docs/contract/sqs.md, S20–S28.
export function sqsPolicy(): SettlementPolicy {
  return Object.freeze({
    broker: "sqs",
    deadLetterQueue: sqsDeadLetterQueue,
    // After an SNS fan-out, `meta.queue` may be the queue of another service. Contract: C109.
    originalQueue: "received",
    retry: "possible",
    retryDelay: Object.freeze({ kind: "native", maxMs: MAX_VISIBILITY_MS }),
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "leave", optedOut: "leave" }),
    gatedOff: "leave",
    exhaustedOff: "drop",
    writeFailed: Object.freeze({ kind: "leave", localDelayMs: 0 }),
    maxHoldMs: MAX_HOLD_MS,
    returnCounts: true,
    pollsOutlast: true,
    maxLookAhead: MAX_PREFETCH,
    shutdown: "return",
    // A return and a release raise the receive count too, so the count does not prove that a handler ran.
    // The RedrivePolicy moves a message that kills its workers.
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}

/**
 * Returns the capabilities of SQS.
 *
 * @param options `fifo`: every queue is a FIFO queue.
 * @returns The frozen capabilities.
 */
export function sqsCapabilities({ fifo }: { readonly fifo: boolean }): Capabilities {
  return Object.freeze({
    headers: true,
    publishDelay: Object.freeze(publishDelayOf(fifo)),
    order: fifo ? "key" : "none",
    keys: true,
    nativeCount: true,
    versionGate: true,
    leases: true,
    peek: false,
    peekReceives: true,
    size: true,
  });
}

/** Returns the delay that a queue can apply, and the alternatives beyond it. Contract: S4. */
export function publishDelayOf(fifo: boolean): PublishDelay {
  const why = "a FIFO queue cannot delay a single message; set DelaySeconds of the queue";
  const hint =
    "use EventBridge Scheduler, or throw a RetryAfterError of up to 12 hours in the handler";
  return fifo ? { kind: "none", why } : { kind: "native", maxMs: MAX_DELAY_MS, hint };
}

/** Returns what a companion must know: a FIFO queue delays no message, and takes no copy of one. */
export function companionSupport(
  { fifo, maxMessageBytes }: { readonly fifo: boolean; readonly maxMessageBytes: number },
): CompanionSupport {
  const isFifo = (queue: string): boolean => fifo || queue.endsWith(FIFO);
  return {
    delayStepMs: 1_000,
    publishDelayOf: (queue) => publishDelayOf(isFifo(queue)),
    staysInPlace: isFifo,
    checkName(queue, message): void {
      assertQueueName(queue);
      if (message === undefined) return;
      const { attributes } = attributesOf(message, projectionOf(message.body), undefined);
      const bytes = sizeOfMessage(message.body, attributes);
      const outcome = bytes > maxMessageBytes
        ? oversizedOutcome(queue, bytes, maxMessageBytes)
        : undefined;
      if (outcome?.status === "failed") throw outcome.error;
    },
  };
}
