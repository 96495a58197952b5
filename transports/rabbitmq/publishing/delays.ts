/**
 * The delays, names and arguments of delay queues. RabbitMQ has no native delay, so a delayed
 * message waits in a _delay queue_ with a fixed TTL, and is then dead-lettered into its work queue.
 * `delay_queues.ts` chooses among the three names that such a queue can have.
 *
 * @module
 */

/** The longest delay that has a delay queue: 30 days. */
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

/**
 * How long a delay queue is used before it is checked again, and so how often a queue without a
 * consumer is renewed. See `renewals.ts`.
 */
export const RENEW_MS: number = 20 * SECOND;

/** Rounds a delay up to the next of `DELAYS_MS`, capped at `MAX_DELAY_MS`. 0 stays 0. */
export function roundUpDelay(ms: number): number {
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

/** Returns the name of the queue that replaces a delay queue that is down or has `x-expires`. */
export function spareQueueOf(queue: string, delayMs: number): string {
  return `${queue}.delay.0${delayMs}`;
}

/** Parses the delay, in milliseconds, from a delay queue's name. */
export function delayOfQueue(delayQueue: string): number {
  return Number(delayQueue.slice(delayQueue.lastIndexOf(".") + 1));
}

/** Returns every name that a delay queue of `queue` can have. */
export function delayQueuesOf(queue: string): string[] {
  const nameBuilders = [quorumDelayQueueOf, delayQueueOf, spareQueueOf];
  return DELAYS_MS.flatMap((delayMs) => nameBuilders.map((buildName) => buildName(queue, delayMs)));
}

/**
 * Returns the arguments for declaring a delay queue. The type is explicit, so that the broker's
 * default does not apply. There is no `x-expires`, since an expired queue loses its messages.
 */
export function delayArguments(
  queue: string,
  delayMs: number,
  isQuorum: boolean,
): Record<string, unknown> {
  return {
    "x-queue-type": isQuorum ? "quorum" : "classic",
    "x-message-ttl": delayMs,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": queue,
    // Without these a quorum queue may lose a message on its way to the work queue.
    ...(isQuorum
      ? { "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish" }
      : {}),
  };
}
