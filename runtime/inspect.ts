/**
 * Looking at queues, on a connection that is opened when needed.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { BabelQueueError, ConnectionError } from "../core/errors.ts";
import { checkOptions, integer, plainName, text } from "../internal/util/option_checks.ts";
import { promiseOf, withTimeout } from "../internal/util/time_outs.ts";
import type {
  Peeked,
  PeekOptions,
  QueueSize,
  SizeOptions,
  Transport,
} from "../transports/kit/transport.ts";
import type { Connection } from "./connection/connection.ts";
import type { CompanionSlot } from "./delivery/companion_link.ts";

const PEEK_CHECKS = { max: integer(1), after: text };

/** Maximum wait for each answer, in milliseconds. */
const TIMEOUT_MS = 30_000;

/** The parts that `peek` and `size` work with. */
export interface Inspection {
  readonly transport: Transport;
  readonly connection: Connection;
  readonly clock: Clock;
  readonly companion: CompanionSlot | undefined;
}

/** The messages of a queue, as they are when each one is asked for. */
export async function* peekAt(
  on: Inspection,
  queue: string,
  given: PeekOptions,
): AsyncGenerator<Peeked, void, void> {
  plainName("queue", queue);
  const options = checkOptions(given, PEEK_CHECKS);
  const fromBroker = (): AsyncIterable<Peeked> => peekOnBroker(on, queue, options);
  yield* on.companion ? (await on.companion.ready).peek(queue, options, fromBroker) : fromBroker();
}

async function* peekOnBroker(
  on: Inspection,
  queue: string,
  options: PeekOptions,
): AsyncGenerator<Peeked, void, void> {
  const what = `peek at '${queue}'`;
  if (on.transport.peek === undefined) throw unsupported(on, what);
  await on.connection.connect();
  const messages = on.transport.peek(queue, options)[Symbol.asyncIterator]();
  try {
    for (;;) {
      const { done, value } = await answered(on, what, () => messages.next());
      if (done) return;
      yield value;
    }
  } finally {
    // One that hangs is not waited for.
    promiseOf(async () => await messages.return?.()).catch(() => {});
  }
}

/** Counts the messages of a queue, with its timers. */
export async function sizeOf(
  on: Inspection,
  queue: string,
  options?: SizeOptions,
): Promise<QueueSize> {
  const size = await sizeOnBroker(on, queue, options);
  return on.companion ? await (await on.companion.ready).size(queue, size, options?.cheap) : size;
}

/** Counts the messages that the broker has. */
async function sizeOnBroker(
  on: Inspection,
  queue: string,
  options?: SizeOptions,
): Promise<QueueSize> {
  plainName("queue", queue);
  const what = `count '${queue}'`;
  if (on.transport.size === undefined) throw unsupported(on, what);
  await on.connection.connect();
  return await answered(on, what, () => on.transport.size!(queue, options));
}

/** Waits for an answer, at most 30 s and not beyond the end of the client. */
async function answered<T>(
  { connection, clock }: Inspection,
  what: string,
  call: () => Promise<T>,
): Promise<T> {
  return await withTimeout(
    TIMEOUT_MS,
    clock,
    connection.closing,
    call,
    () =>
      connection.closed
        ? new BabelQueueError("closed", `Cannot ${what}: the client was closed`)
        : new ConnectionError(`Cannot ${what}: no answer within ${TIMEOUT_MS} ms`),
  ).catch(async (error) => {
    await connection.yieldAfterFailure.ifOverdue();
    throw error;
  });
}

function unsupported({ transport: { name } }: Inspection, verb: string): BabelQueueError {
  return new BabelQueueError("unsupported", `Cannot ${verb}: '${name}' does not support it`);
}
