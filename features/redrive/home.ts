/**
 * Finds the queue that a dead letter came from when another SDK or the broker dead-lettered it.
 * The name that they record is not always that of a queue with workers.
 *
 * @module
 */

/** An SQS queue URL, which ends in the account and the queue's name. */
const SQS_QUEUE_URL = /^https?:\/\/.+\/(?:\d+|queue)\/([\w.-]+)$/;
/** A delay queue of Symfony Messenger: `delay_<exchange>_<routing key>_<milliseconds>_retry`. */
const SYMFONY_DELAY_QUEUE = /^delay_(.*_.*)_\d+_(?:retry|delay)$/s;

/** Returns the queue's name from `original_queue`. On SQS, Laravel records a URL there. */
export function queueNameOf(recorded: string): string {
  return SQS_QUEUE_URL.exec(recorded)?.[1] ?? recorded;
}

/**
 * Returns the queue for a message that the broker dead-lettered, or null if it is unknown. The
 * broker records the last queue that the message was in, but that may be a delay, retry or
 * dead-letter queue, which no worker reads.
 *
 * @param lastQueue The queue that the broker recorded.
 * @param metaQueue The envelope's `meta.queue`.
 */
export function homeOf(lastQueue: string | undefined, metaQueue: string | null): string | null {
  if (lastQueue === undefined || lastQueue === metaQueue) return metaQueue;
  const route = SYMFONY_DELAY_QUEUE.exec(lastQueue)?.[1];
  if (route !== undefined) {
    return metaQueue !== null && leadsTo(route, metaQueue) ? metaQueue : null;
  }
  const isSideQueue = metaQueue !== null && lastQueue.startsWith(metaQueue) &&
    /^[.-](dlq|dead|delay\.|retry)/.test(lastQueue.slice(metaQueue.length));
  return isSideQueue ? metaQueue : lastQueue;
}

/**
 * Returns true if a Symfony route, `<exchange>_<routing key>`, leads to `queue`. A retry's routing
 * key is the queue that failed, and a plain delay has none. Names may themselves contain `_`, so
 * `shop_back_orders` is ambiguous and does not match `orders`.
 */
function leadsTo(route: string, queue: string): boolean {
  return route === `${queue}_${queue}` || route === `${queue}_` ||
    route.slice(route.indexOf("_") + 1) === queue;
}
