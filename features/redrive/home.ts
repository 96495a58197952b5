/**
 * Finds the queue to which a dead letter belongs, in the records of other SDKs and of brokers.
 *
 * @module
 */

/** The URL of a queue of SQS: the account, and then the name. */
const QUEUE_URL = /^https?:\/\/.+\/(?:\d+|queue)\/([\w.-]+)$/;
/** A delay queue of Symfony Messenger: `delay_<exchange>_<routing key>_<milliseconds>_retry`. */
const SYMFONY_DELAY = /^delay_(.*_.*)_\d+_(?:retry|delay)$/s;

/** Returns the name in `original_queue`, where Laravel writes the queue's URL on SQS. */
export function queueNameOf(recorded: string): string {
  return QUEUE_URL.exec(recorded)?.[1] ?? recorded;
}

/**
 * The broker names the last queue of a message. That may be a side queue, which no worker reads.
 *
 * @param own Its `meta.queue`.
 * @returns Null if no queue is known.
 */
export function homeOf(last: string | undefined, own: string | null): string | null {
  if (last === undefined || last === own) return own;
  const route = SYMFONY_DELAY.exec(last)?.[1];
  if (route !== undefined) return own !== null && leadsTo(route, own) ? own : null;
  const isSideQueue = own !== null && last.startsWith(own) &&
    /^[.-](dlq|dead|delay\.|retry)/.test(last.slice(own.length));
  return isSideQueue ? own : last;
}

/**
 * The routing key of Symfony's retry is the queue that failed, and a plain delay has none. Names can contain the
 * separator, so `shop_back_orders` need not mean `orders`, and does not count.
 */
function leadsTo(route: string, queue: string): boolean {
  return route === `${queue}_${queue}` || route === `${queue}_` ||
    route.slice(route.indexOf("_") + 1) === queue;
}
