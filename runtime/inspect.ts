/**
 * Implements `BabelQueue.peek` and `BabelQueue.size`, which read a queue without consuming it.
 *
 * Both connect on first use. If the client has a _companion_, a separate store that keeps delayed
 * messages for the broker, the results include those messages.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { BabelQueueError, ConnectionError } from "../core/errors.ts";
import { checkOptions, flag, integer, plainName, text } from "../internal/util/option_checks.ts";
import { callAsPromise, withTimeout } from "../internal/util/timeouts.ts";
import type {
  Peeked,
  PeekOptions,
  QueueSize,
  SizeOptions,
  Transport,
} from "../transports/kit/transport.ts";
import type { Connection } from "./connection/connection.ts";
import type { CompanionSlot, InspectionLink } from "./delivery/companion_link.ts";

const PEEK_OPTION_CHECKS = { max: integer(1), after: text };

/** Maximum wait for each response from the transport. */
const RESPONSE_TIMEOUT_MS = 30_000;

export interface InspectionDeps {
  readonly transport: Transport;
  readonly connection: Connection;
  readonly clock: Clock;
  readonly companion: CompanionSlot<InspectionLink> | undefined;
}

/** Yields a queue's messages. They are read lazily, so the result is not a snapshot. */
export async function* peekQueue(
  client: InspectionDeps,
  queue: string,
  uncheckedOptions: PeekOptions,
): AsyncGenerator<Peeked, void, void> {
  plainName("queue", queue);
  const options = checkOptions(uncheckedOptions, PEEK_OPTION_CHECKS);
  // This internal hint is not enumerable, so the check neither rejects nor copies it.
  if (uncheckedOptions["~skipThrottled"]) Object.assign(options, { "~skipThrottled": true });
  const peekBroker = (): AsyncIterable<Peeked> => peekOnBroker(client, queue, options);
  yield* client.companion
    ? (await client.companion.ready).peek(queue, options, peekBroker)
    : peekBroker();
}

async function* peekOnBroker(
  client: InspectionDeps,
  queue: string,
  options: PeekOptions,
): AsyncGenerator<Peeked, void, void> {
  const action = `peek at '${queue}'`;
  if (client.transport.peek === undefined) throw unsupportedError(client, action);
  await client.connection.connect();
  const messages = client.transport.peek(queue, options)[Symbol.asyncIterator]();
  try {
    for (;;) {
      const { done, value } = await callTransport(client, action, () => messages.next());
      if (done) return;
      yield value;
    }
  } finally {
    // The iterator may be stuck in a call that has timed out, so do not wait for its cleanup.
    callAsPromise(async () => await messages.return?.()).catch(() => {});
  }
}

/** Counts a queue's messages, including the delayed messages in the companion. */
export async function countQueue(
  client: InspectionDeps,
  queue: string,
  options?: SizeOptions,
): Promise<QueueSize> {
  if (options !== undefined) checkOptions(options, { gaps: flag, cheap: flag });
  const brokerSize = await sizeOnBroker(client, queue, options);
  return client.companion
    ? await (await client.companion.ready).size(queue, brokerSize, options?.cheap)
    : brokerSize;
}

async function sizeOnBroker(
  client: InspectionDeps,
  queue: string,
  options?: SizeOptions,
): Promise<QueueSize> {
  plainName("queue", queue);
  const action = `count '${queue}'`;
  if (client.transport.size === undefined) throw unsupportedError(client, action);
  await client.connection.connect();
  return await callTransport(client, action, () => client.transport.size!(queue, options));
}

/**
 * Calls the transport, and rejects if the call times out or the client closes first. `action`
 * completes the error message "Cannot …".
 */
async function callTransport<T>(
  { connection, clock }: InspectionDeps,
  action: string,
  call: () => Promise<T>,
): Promise<T> {
  return await withTimeout(
    RESPONSE_TIMEOUT_MS,
    clock,
    connection.closing,
    call,
    () =>
      connection.closed
        ? new BabelQueueError("closed", `Cannot ${action}: the client was closed`)
        : new ConnectionError(`Cannot ${action}: no response within ${RESPONSE_TIMEOUT_MS} ms`),
  ).catch(async (error) => {
    // A disconnected transport may reject without any I/O. A caller that retries in a loop would
    // then starve the reconnect timer, so yield to the event loop from time to time.
    await connection.yieldAfterFailure.ifOverdue();
    throw error;
  });
}

function unsupportedError(
  { transport: { name } }: InspectionDeps,
  action: string,
): BabelQueueError {
  return new BabelQueueError("unsupported", `Cannot ${action}: '${name}' does not support it`);
}
