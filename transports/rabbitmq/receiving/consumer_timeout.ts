/**
 * RabbitMQ's `consumer_timeout`: the time after which the broker takes an unsettled message back.
 *
 * Its default equals that of a handler's time limit. Before 4.3 the broker looks once a minute, so
 * the handler usually fails first. From 4.3 on it keeps the time exactly and counts no delivery, so
 * a hung message would start again forever. The consumer argument `x-consumer-timeout` is no cure:
 * it replaces the operator's value, and a classic queue refuses it.
 *
 * @module
 */

const DEFAULT_TIMEOUT_MS = 1_800_000;

/** The time that is left for writing the retry or the dead letter. */
const SETTLE_MARGIN_MS = 25_000;

/** The versions before 4.3. */
const OLDER_VERSION = /^(3|4\.[012])\./;

/** The text of the broker when it closes the channel, and ours when it cancels the consumer. */
const TIMED_OUT = /acknowledgement .*timed out|consumer_timeout/;

/**
 * Returns the time that a handler gets. A limit above the default ends early too, because the
 * operator may have raised the broker's timeout to the same value.
 *
 * @param version The broker's version. A client with `recovery` does not show it.
 */
export function handlerTimeoutOn(version: string | undefined, timeoutMs: number): number {
  const endsEarly = timeoutMs >= DEFAULT_TIMEOUT_MS && !OLDER_VERSION.test(version ?? "");
  return endsEarly ? timeoutMs - SETTLE_MARGIN_MS : timeoutMs;
}

/** Adds the cure to the reason for a lost channel, if that is the timeout. */
export function withTimeoutCure(reason: string): string {
  if (!TIMED_OUT.test(reason)) return reason;
  return `${reason}; the message starts again without using an attempt, so set the broker's ` +
    "'consumer_timeout' above the handler's 'timeoutMs'";
}
