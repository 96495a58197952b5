/**
 * Implements `memory({ like })`: the memory transport adopts the limits of another transport, so
 * that a test runs into them without a real broker.
 *
 * @module
 */

import { type Driver, type Outgoing, refuseDelays, type Transport } from "../kit/mod.ts";

/** Wraps `driver` so that it supports delays, retries and headers as the second argument does. */
export function withLimitsOf<Connection, Handle>(
  driver: Driver<Connection, Handle>,
  like: Transport,
): Driver<Connection, Handle> {
  const { capabilities: { publishDelay, headers: hasHeaders }, policy, forCompanion = {} } = like;
  const { broker, retry, retryDelay, release } = policy;
  const { delayStepMs = 0, publishDelayOf, staysInPlace, ownCompanion } = forCompanion;
  // `from` is dropped too, because the message would inherit that delivery's headers.
  const withoutHeaders = ({ headers: _, from: _from, ...message }: Outgoing): Outgoing => message;
  return {
    ...driver,
    capabilities: Object.freeze({ ...driver.capabilities, publishDelay, headers: hasHeaders }),
    policy: Object.freeze({
      ...driver.policy,
      broker: `memory like ${broker}`,
      retry,
      retryDelay,
      release,
      isVolatile: false, // A test expects the dead letters that the real broker would get.
    }),
    forCompanion: {
      // A companion is the store that supplements a broker, for instance with long delays. The
      // option `companion: true` must work only if it does on the imitated transport.
      ...(ownCompanion && driver.forCompanion),
      delayStepMs,
      ...(publishDelayOf && { publishDelayOf }),
      ...(staysInPlace && { staysInPlace }),
    },
    ...(like.checkHeaders && { checkHeaders: like.checkHeaders.bind(like) }),
    publish(connection, queue, messages, signal) {
      refuseDelays(queue, messages, publishDelayOf?.(queue) ?? publishDelay);
      return driver.publish(
        connection,
        queue,
        hasHeaders ? messages : messages.map(withoutHeaders),
        signal,
      );
    },
  };
}
