/**
 * Makes a hung handler fail before RabbitMQ's `consumer_timeout` takes its message back.
 *
 * `consumer_timeout` and a handler's timeout both default to 30 minutes. Before RabbitMQ 4.3, the
 * broker checks only once a minute, so the handler usually fails first. From 4.3 on, the broker's
 * timeout is exact and the redelivery is not counted, so a hung message would restart forever. The
 * consumer argument `x-consumer-timeout` does not help: it overrides the operator's value, and
 * classic queues refuse it.
 *
 * The broker counts from the delivery, so it still times out first if the message waited in the
 * worker for longer than the margin.
 *
 * @module
 */

const BROKER_DEFAULT_MS = 1_800_000;

/** The time reserved for publishing the retry or the dead letter. */
const SETTLE_MARGIN_MS = 25_000;

const VERSION_BEFORE_4_3 = /^(3|4\.[012])\./;

/** Matches both results of that timeout: the broker closes the channel, or cancels the consumer. */
const CONSUMER_TIMEOUT_ERROR = /acknowledgement .*timed out|consumer_timeout/;

/**
 * Returns the handler's timeout, less a margin where it would coincide with the broker's. A timeout
 * above the default is shortened too, as the operator may have raised `consumer_timeout` to match.
 *
 * @param version The broker's version. It is undefined on an amqplib connection with `recovery`.
 */
export function handlerTimeoutOn(version: string | undefined, timeoutMs: number): number {
  const needsMargin = timeoutMs >= BROKER_DEFAULT_MS &&
    !VERSION_BEFORE_4_3.test(version ?? "");
  return needsMargin ? timeoutMs - SETTLE_MARGIN_MS : timeoutMs;
}

/** Appends advice to the reason for a lost channel, if the timeout caused the loss. */
export function withTimeoutHint(reason: string): string {
  if (!CONSUMER_TIMEOUT_ERROR.test(reason)) return reason;
  return `${reason}. The broker redelivers the message, and the redelivery does not count as ` +
    "an attempt. So that a slow handler times out before the broker takes its message back, set " +
    "the broker's 'consumer_timeout' higher than the handler's 'timeoutMs' plus the time that a " +
    "message waits in the worker, which can be 15 minutes or more";
}
