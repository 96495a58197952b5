/**
 * The RabbitMQ delay queues and their steps.
 *
 * @module
 */

/** 30 days: a delay queue expires after its last message, and RabbitMQ takes no expiry above 2^32 - 1 ms (49.7 days). */
export const MAX_DELAY_MS: number = 2_592_000_000;

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/** The delays that have a queue. All messages of one delay queue have the same delay, so none waits behind a longer one. */
export const DELAYS_MS: readonly number[] = [
  ...[1, 2, 5, 10, 20, 30].map((n) => n * SECOND),
  ...[1, 2, 5, 10, 30].map((n) => n * MINUTE),
  ...[1, 2, 5, 12].map((n) => n * HOUR),
  ...[1, 2, 5, 10, 20].map((n) => n * DAY),
  MAX_DELAY_MS,
];

/** Time from the last message of a delay queue to the expiry of the queue, in milliseconds. */
const OUTLIVES_MS = 10 * MINUTE;

/** Age from which a declaration is repeated, which restarts the expiry of the queue, in milliseconds. */
export const RENEW_MS: number = MINUTE;

/** Rounds a delay up to the next step; 0 stays 0. */
export function delayFor(ms: number): number {
  if (!(ms > 0)) return 0;
  return DELAYS_MS.find((delay) => delay >= ms) ?? MAX_DELAY_MS;
}

/** Name of the delay queue of a queue and a delay. */
export function delayQueueOf(queue: string, delayMs: number): string {
  return `${queue}.delay.${delayMs}`;
}

/**
 * Arguments of a delay queue. A classic one expires when it was not declared for longer than its delay: by
 * then every message has left, to its queue or lost. A quorum one keeps the messages that its queue does
 * not take, so it must not expire.
 */
export function delayArguments(
  queue: string,
  delayMs: number,
  quorum: boolean,
): Record<string, unknown> {
  return {
    "x-message-ttl": delayMs,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": queue,
    // Without these a quorum queue may lose a message on its way to the work queue.
    ...(quorum
      ? {
        "x-queue-type": "quorum",
        "x-dead-letter-strategy": "at-least-once",
        "x-overflow": "reject-publish",
      }
      : { "x-expires": delayMs + OUTLIVES_MS }),
  };
}
