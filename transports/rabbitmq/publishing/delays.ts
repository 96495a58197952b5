/**
 * The RabbitMQ delay queues and their steps.
 *
 * @module
 */

/** 30 days, the longest step. */
export const MAX_DELAY_MS: number = 2_592_000_000;

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/**
 * The delays that have a delay queue, in milliseconds. All messages in one delay queue have the
 * same delay, so none waits behind a message with a longer one.
 */
export const DELAYS_MS: readonly number[] = [
  ...[1, 2, 5, 10, 20, 30].map((n) => n * SECOND),
  ...[1, 2, 5, 10, 30].map((n) => n * MINUTE),
  ...[1, 2, 5, 12].map((n) => n * HOUR),
  ...[1, 2, 5, 10, 20].map((n) => n * DAY),
  MAX_DELAY_MS,
];

/** Age from which a delay queue is prepared again, in milliseconds. That renews the expiry of a classic one that has one. */
export const RENEW_MS: number = MINUTE;

/** Rounds a delay up to the next step; 0 stays 0. */
export function delayFor(ms: number): number {
  if (!(ms > 0)) return 0;
  return DELAYS_MS.find((delay) => delay >= ms) ?? MAX_DELAY_MS;
}

/**
 * Returns the name of the classic delay queue for a queue and a delay. Earlier releases use this
 * name for delay queues of every type.
 */
export function delayQueueOf(queue: string, delayMs: number): string {
  return `${queue}.delay.${delayMs}`;
}

/**
 * Returns the name of the quorum delay queue for a queue and a delay. The leading zeros keep the
 * name within the patterns of permissions and policies.
 */
export function quorumDelayQueueOf(queue: string, delayMs: number): string {
  return `${queue}.delay.00${delayMs}`;
}

/** Name of the queue that stands in for a delay queue that expires or is down. */
export function spareQueueOf(queue: string, delayMs: number): string {
  return `${queue}.delay.0${delayMs}`;
}

/** Returns the delay that the name of a delay queue states. */
export function delayOfQueue(delayQueue: string): number {
  return Number(delayQueue.slice(delayQueue.lastIndexOf(".") + 1));
}

/** Every name under which messages of a queue may wait. */
export function delayQueuesOf(queue: string): string[] {
  const namings = [quorumDelayQueueOf, delayQueueOf, spareQueueOf];
  return DELAYS_MS.flatMap((delayMs) => namings.map((nameOf) => nameOf(queue, delayMs)));
}

/**
 * Arguments of a RabbitMQ delay queue. It names its type, so that no default of the broker applies. It never
 * expires, because the broker deletes an expired queue with its messages.
 */
export function delayArguments(
  queue: string,
  delayMs: number,
  quorum: boolean,
): Record<string, unknown> {
  return {
    "x-queue-type": quorum ? "quorum" : "classic",
    "x-message-ttl": delayMs,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": queue,
    // Without these a quorum queue may lose a message on its way to the work queue.
    ...(quorum
      ? { "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish" }
      : {}),
  };
}
