/**
 * Describes SQS to the broker-independent parts of the library: what it can do (its capabilities),
 * and how a worker must retry, requeue and dead-letter on it (its settlement policy).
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
import { buildAttributes, oversizedOutcome, sizeOfMessage } from "./message.ts";

/** The longest visibility timeout that SQS allows: 12 hours. Contract: S21. */
export const MAX_VISIBILITY_MS = 43_200_000;

/** A message may wait in a worker for 11 of those 12 hours, leaving one hour for its handler. */
const MAX_HOLD_MS = MAX_VISIBILITY_MS - 3_600_000;

/** A worker prefetches no more than one receive can return. */
const MAX_PREFETCH = 10;

/** The longest publish delay that SQS allows: 15 minutes. Contract: S4. */
export const MAX_DELAY_MS = 900_000;

/** The longest retention that SQS allows: 14 days. */
export const MAX_RETENTION_SECONDS = 1_209_600;

/** SQS requires the name of every FIFO queue to end with this. */
const FIFO_SUFFIX = ".fifo";

/** The longest queue name that SQS allows, including `.fifo`. */
const MAX_NAME_LENGTH = 80;

/**
 * Names a queue's dead-letter queue. A FIFO queue needs a FIFO one, so `suffix` goes before `.fifo`.
 * If the name is too long, the end of the queue's part is replaced by a hash. Contract: G34.
 */
function sqsDeadLetterQueue(queue: string, suffix: string = "-dlq"): string {
  const fifoSuffix = queue.endsWith(FIFO_SUFFIX) ? FIFO_SUFFIX : "";
  const base = queue.slice(0, queue.length - fifoSuffix.length);
  const ending = suffix + fifoSuffix;
  if (base.length + ending.length <= MAX_NAME_LENGTH) return base + ending;
  const hashedEnding = `-${hashOf(base)}${ending}`;
  return base.slice(0, Math.max(0, MAX_NAME_LENGTH - hashedEnding.length)) + hashedEnding;
}

/** Returns the 32-bit FNV-1a hash, in hex. Queues are named after it, so never change it. */
function hashOf(name: string): string {
  let hash = 0x811c9dc5;
  for (let index = 0; index < name.length; index++) {
    hash = Math.imul(hash ^ name.charCodeAt(index), 0x01000193);
  }
  return (hash >>> 0).toString(16).padStart(8, "0");
}

/**
 * Returns the settlement policy of SQS. A retry changes the message's visibility timeout instead of
 * sending a copy. If dead-lettering is off, the worker leaves a poison message (one with an invalid
 * body) to the queue's RedrivePolicy.
 *
 * The RedrivePolicy also limits how often `onUnknownUrn: "release"` requeues a message.
 *
 * A crash raises the receive count of every message that the worker held. So the worker runs a
 * message separately if it is past `maxAttempts` and on one of its last two receives. If
 * `maxReceiveCount` is at least `maxAttempts` + 2, the RedrivePolicy then normally moves only the
 * message at fault.
 *
 * @returns The frozen policy.
 */
// The values come from the rules in docs/contract/sqs.md. Contract: S20–S28.
export function sqsPolicy(): SettlementPolicy {
  return Object.freeze({
    broker: "sqs",
    deadLetterQueue: sqsDeadLetterQueue,
    // A dead letter names the queue that it was received from, because after an SNS fan-out the
    // envelope's `meta.queue` may be another service's queue. Contract: C109.
    originalQueue: "received",
    retry: "possible",
    retryDelay: Object.freeze({ kind: "native", maxMs: MAX_VISIBILITY_MS }),
    // A message that has no handler here may be requeued for other consumers any number of times.
    release: "unbounded",
    // Without dead-lettering, a message that is poison or has an unsupported schema version (gated)
    // is left to the RedrivePolicy, and one that has used all its attempts is deleted.
    poison: Object.freeze({ deletable: true, off: "leave", optedOut: "leave" }),
    gatedOff: "leave",
    exhaustedOff: "drop",
    writeFailed: Object.freeze({ kind: "leave", localDelayMs: 0 }),
    maxHoldMs: MAX_HOLD_MS,
    // A requeue (a `return`) raises the receive count, and a pending poll cannot be cancelled.
    returnCounts: true,
    pollsOutlast: true,
    maxLookAhead: MAX_PREFETCH,
    shutdown: "return",
    // Since requeues count too, a high receive count does not prove that a handler ran. A message
    // that keeps crashing workers is left to the RedrivePolicy.
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}

/** Returns the capabilities of SQS. `fifo` is true if every queue is a FIFO queue. */
export function sqsCapabilities({ fifo }: { readonly fifo: boolean }): Capabilities {
  return Object.freeze({
    headers: true,
    publishDelay: Object.freeze(publishDelayOf(fifo)),
    order: fifo ? "key" : "none",
    keys: true,
    nativeCount: true,
    versionGate: true,
    leases: true,
    // SQS cannot peek. Messages can be browsed only by receiving and requeueing them.
    peek: false,
    peekReceives: true,
    size: true,
  });
}

/** Returns the publish delay that a queue supports, and what to use beyond it. Contract: S4. */
export function publishDelayOf(isFifo: boolean): PublishDelay {
  const why = "a FIFO queue cannot delay a single message; set DelaySeconds of the queue";
  const hint =
    "use EventBridge Scheduler, or throw a RetryAfterError of up to 12 hours in the handler";
  return isFifo ? { kind: "none", why } : { kind: "native", maxMs: MAX_DELAY_MS, hint };
}

/**
 * Describes SQS to a companion, the store that holds delayed messages and jobs for the broker.
 * On a FIFO queue, a failed message `staysInPlace`, because a copy would lose its position. Such a
 * queue also cannot delay a single message.
 */
export function companionSupport(
  { fifo, maxMessageBytes }: { readonly fifo: boolean; readonly maxMessageBytes: number },
): CompanionSupport {
  const isFifo = (queue: string): boolean => fifo || queue.endsWith(FIFO_SUFFIX);
  return {
    delayStepMs: 1_000,
    publishDelayOf: (queue) => publishDelayOf(isFifo(queue)),
    staysInPlace: isFifo,
    // Also checks the size, so that an oversized message fails before the companion stores it.
    checkName(queue, message): void {
      assertQueueName(queue);
      if (message === undefined) return;
      const { attributes } = buildAttributes(message, projectionOf(message.body), undefined);
      const bytes = sizeOfMessage(message.body, attributes);
      const outcome = bytes > maxMessageBytes
        ? oversizedOutcome(queue, bytes, maxMessageBytes)
        : undefined;
      if (outcome?.status === "failed") throw outcome.error;
    },
  };
}
