/**
 * Finds the queue that a dead letter came from when another SDK or the broker dead-lettered it.
 * The recorded name may be a URL, or may belong to a helper queue that no worker reads.
 *
 * @module
 */

/** An SQS queue URL, which ends in the account and the queue's name. */
const SQS_QUEUE_URL = /^https?:\/\/.+\/(?:\d+|queue)\/([\w.-]+)$/;
/** A delay queue of Symfony Messenger: `delay_<exchange>_<routing key>_<milliseconds>_retry`. */
const SYMFONY_DELAY_QUEUE = /^delay_(.*_.*)_\d+_(?:retry|delay)$/s;

/** Extracts the queue's name from `original_queue`, where Laravel on SQS records a URL. */
export function queueNameOf(nameOrUrl: string): string {
  return SQS_QUEUE_URL.exec(nameOrUrl)?.[1] ?? nameOrUrl;
}

/**
 * Returns the queue in which to retry a message that the broker dead-lettered, or null if that is
 * unknown. The broker records the last queue that the message was in, but that may be a delay,
 * retry or dead-letter queue, which no worker reads.
 *
 * @param lastQueue The queue that the broker recorded.
 * @param metaQueue The envelope's `meta.queue`, which the producer wrote.
 */
export function resolveOriginQueue(
  lastQueue: string | undefined,
  metaQueue: string | null,
): string | null {
  if (lastQueue === undefined || lastQueue === metaQueue) return metaQueue;
  const symfonyRoute = SYMFONY_DELAY_QUEUE.exec(lastQueue)?.[1];
  if (symfonyRoute !== undefined) {
    return metaQueue !== null && routeLeadsTo(symfonyRoute, metaQueue) ? metaQueue : null;
  }
  const isHelperOfMetaQueue = metaQueue !== null && lastQueue.startsWith(metaQueue) &&
    /^[.-](dlq|dead|delay\.|retry)/.test(lastQueue.slice(metaQueue.length));
  return isHelperOfMetaQueue ? metaQueue : lastQueue;
}

/**
 * Returns true if a Symfony route, `<exchange>_<routing key>`, leads to `queue`. A retry's routing
 * key is the queue that failed, and a plain delay has none. Names may themselves contain `_`, so
 * `shop_back_orders` is ambiguous and does not match `orders`.
 */
function routeLeadsTo(route: string, queue: string): boolean {
  return route === `${queue}_${queue}` || route === `${queue}_` ||
    route.slice(route.indexOf("_") + 1) === queue;
}
