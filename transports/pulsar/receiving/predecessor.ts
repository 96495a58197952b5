/**
 * Keeps the order of messages when a worker replaces its Pulsar consumer.
 *
 * The WebSocket service drops a consumer, and requeues its messages, only some time after its
 * socket has closed. On a `Shared` subscription, a new consumer would get later messages first. So
 * a worker that relies on the order waits until the old consumer, its _predecessor_, is gone.
 *
 * @module
 */

import { type Book, raceAbort, withTimeout } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import type { Topic } from "../connecting/topics.ts";
import type { Connections } from "../connection.ts";
import type { Arrival } from "../message.ts";
import type { QueueWarnings } from "./queue_warnings.ts";

/** How long a new consumer waits for the broker to drop the consumer that it replaces. */
const PREDECESSOR_TIMEOUT_MS = 5_000;
const PREDECESSOR_POLL_MS = 25;

interface PredecessorSetup {
  readonly admin: Admin;
  readonly connections: Connections;
  /** By queue, the name prefix of the consumer that closed last. */
  readonly lastClosed: ReadonlyMap<string, string>;
  readonly warnings: QueueWarnings;
}

/** Waits until the broker has dropped the previous consumer. Warns if that cannot be confirmed. */
export async function awaitPredecessor(
  book: Book<Arrival>,
  topic: Topic,
  { admin, connections, lastClosed, warnings }: PredecessorSetup,
): Promise<void> {
  const { options, context: { clock } } = connections;
  const { queue, ended, options: { ordersKeys, concurrency, batchSize = 1 } } = book;
  const namePrefix = lastClosed.get(queue);
  // `concurrency` counts messages here, and one handler takes `batchSize` of them.
  const hasOneHandler = concurrency === batchSize;
  const needsOrder = ordersKeys || hasOneHandler;
  if (namePrefix === undefined || options.subscriptionType !== "Shared" || !needsOrder) return;
  const isStillConnected = async (): Promise<boolean> => {
    const state = await admin.subscriptionState(await admin.firstPartition(topic));
    return state?.consumers.some((consumer) => consumer.startsWith(namePrefix)) ?? false;
  };
  const pollUntilGone = async (signal: AbortSignal): Promise<void> => {
    while (!signal.aborted && await raceAbort(isStillConnected(), signal)) {
      await clock.sleep(PREDECESSOR_POLL_MS, signal);
    }
  };
  await withTimeout(PREDECESSOR_TIMEOUT_MS, clock, ended, pollUntilGone).catch((error) => {
    if (!book.stopped.aborted) warnings.requeuedMayBeOvertaken(error);
  });
}
