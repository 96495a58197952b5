/**
 * Collects the writes of one event-loop turn, so that the Redis and SQL idempotency stores can send
 * them in one call. A write is a _claim_ (a message is being handled) or a _mark_ (it is done).
 *
 * @module
 */

import { nextEventLoopTurn } from "../../core/clock.ts";
import { outsideTrace } from "../../internal/util/trace_context.ts";
import { isWorkerd } from "../../internal/util/workerd.ts";

/** A claim or a mark to be written. */
export interface Write {
  readonly key: string;
  /** The claim's token, or null for a mark. */
  readonly token: string | null;
  /** The consumer that a mark names, if any. */
  readonly consumer?: number | undefined;
  /** The time until the claim or mark expires; null means never. */
  readonly ms: number | null;
}

/**
 * Adds a write to a batch, and resolves with its result. `undefined` means that the caller must
 * send the write by itself, in which case any error belongs to that write alone.
 */
export type Batcher<Result> = (write: Write) => Promise<Result | undefined>;

interface Batch<Result> {
  readonly writes: Map<string, Write>;
  readonly results: Promise<readonly Result[]>;
  sendNow(): void;
}

/** Limits how long one call keeps the server busy or holds its locks. */
const MAX_BATCH_SIZE = 64;

/**
 * Creates a function that batches writes. A batch is sent in the async context of its first write,
 * but outside that message's trace. Nothing is batched on workerd, where that write's request may
 * end before the batch is sent.
 *
 * @param hasFixedTarget Returns true if the caller's async context cannot change where a call goes.
 * @param send Sends two or more writes with distinct keys, and returns their results in order.
 * @param maxEarlyCalls While fewer calls than this are in flight, a claim that joins a batch sends
 *   it before the turn ends. That keeps batches small, which helps because handlers whose claims
 *   share a call also finish together, and then occupy their slots while they wait for the CPU.
 */
export function createBatcher<Result>(
  hasFixedTarget: () => boolean,
  send: (writes: readonly Write[]) => Promise<readonly Result[]>,
  maxEarlyCalls: number = 0,
): Batcher<Result> {
  let openBatch: Batch<Result> | undefined;
  let callsInFlight = 0;
  const startBatch = (): Batch<Result> => {
    const writes = new Map<string, Write>();
    const { promise: timeToSend, resolve: sendNow } = Promise.withResolvers<void>();
    void nextEventLoopTurn().then(sendNow);
    const results = timeToSend.then(async () => {
      if (openBatch?.writes === writes) openBatch = undefined;
      // A lone write gets no result, which makes its caller send it individually.
      if (writes.size === 1) return [];
      callsInFlight++;
      try {
        return await outsideTrace(() => send([...writes.values()]));
      } finally {
        callsInFlight--;
      }
    });
    return { writes, results, sendNow };
  };
  return (write) => {
    if (isWorkerd() || !hasFixedTarget()) return Promise.resolve(undefined);
    if (openBatch === undefined || openBatch.writes.size === MAX_BATCH_SIZE) {
      openBatch = startBatch();
    }
    // The batch already has a write for this key, so this write is sent by itself afterwards.
    if (openBatch.writes.has(write.key)) return openBatch.results.then(() => undefined);
    const index = openBatch.writes.size;
    openBatch.writes.set(write.key, write);
    if (write.token !== null && index > 0 && callsInFlight < maxEarlyCalls) openBatch.sendNow();
    return openBatch.results.then((results) => results[index]);
  };
}
