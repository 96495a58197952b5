/**
 * `drain`: handles all that waits, and throws the errors of handlers.
 *
 * @module
 */

import { systemClock, timersAreFake, timersRun } from "../../core/clock.ts";
import type { BabelQueue, ConsumeResult } from "../../runtime/mod.ts";

/** Options of {@linkcode drain}. */
export interface DrainOptions {
  /**
   * Name of the queue.
   *
   * @default {the client's queue, and those that the definitions of its handlers name}
   */
  readonly queue?: string;
  /**
   * Maximum number of messages to receive; by default all there are.
   *
   * @default {undefined}
   */
  readonly maxMessages?: number;
}

/**
 * Handles the messages that are ready now, without waiting for more, and rethrows the handlers'
 * errors.
 *
 * With a fake clock, or the fake timers of a test runner, messages that wait for a rate limit, a
 * pause or a back-off stay on the queue. Advance the time and call it again.
 *
 * @param bq The client.
 * @param options The queue, and the maximum number of messages.
 * @returns The counts of the outcomes.
 * @throws the handler's error, unchanged; an `AggregateError` when several failed.
 *
 * @example A failing handler fails the test
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { drain } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true });
 * bq.handle("urn:babel:orders:created", (data) => {
 *   assert.equal(data.order_id, 1042);
 * });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * assert.equal((await drain(bq)).handled, 1);
 *
 * await bq.publish("urn:babel:orders:created", { order_id: 7 });
 * await assert.rejects(() => drain(bq), assert.AssertionError);
 * await bq.close();
 * ```
 */
export async function drain(bq: BabelQueue, options: DrainOptions = {}): Promise<ConsumeResult> {
  const events = bq.events();
  const thrown: unknown[] = [];
  const reading = (async () => {
    for await (const event of events) {
      const here = options.queue === undefined || !("queue" in event) ||
        event.queue === options.queue;
      if (event.type === "failed" && here) thrown.push(event.error);
    }
  })();
  let counts: ConsumeResult;
  try {
    counts = await consumeAll(bq, options);
    // One turn of the event loop, so that the reader above has seen everything.
    await systemClock.sleep(0);
  } finally {
    await events.return?.();
    await reading;
  }
  if (thrown.length === 1) throw thrown[0];
  if (thrown.length > 1) {
    throw new AggregateError(thrown, `Cannot drain: ${thrown.length} handler calls failed`);
  }
  return counts;
}

/** A handler may publish to a queue that has had its turn, so the turns go round until all have found nothing new. */
async function consumeAll(bq: BabelQueue, options: DrainOptions): Promise<ConsumeResult> {
  const counts = { ...await consumeNow(bq, options) };
  const queues = options.queue === undefined ? queuesOf(bq) : [options.queue];
  for (let turn = 1, drained = 1; drained < queues.length; turn++) {
    const { handled, retried, deadLettered, dropped, released, returned } = counts;
    const received = handled + retried + deadLettered + dropped + released + returned;
    const maxMessages = (options.maxMessages ?? Infinity) - received;
    if (maxMessages <= 0) break;
    const queue = queues[turn % queues.length]!;
    const more = await consumeNow(bq, { queue, ...(maxMessages < Infinity && { maxMessages }) });
    for (const name of Object.keys(counts) as (keyof ConsumeResult)[]) counts[name] += more[name];
    drained = more.handled + more.failed > 0 ? 1 : drained + 1;
  }
  return counts;
}

/** Returns the client's queue, and those of its definitions that no worker reads. A topic is read by its subscription. */
function queuesOf(bq: BabelQueue): string[] {
  const { internals, transport } = bq;
  const read = [internals.queue, ...bq.health().queues.map(({ queue }) => queue)]
    .flatMap((queue) => [queue, transport.forCompanion?.sourceOf?.(queue)]);
  const defined = internals.definedQueues?.().filter((queue) => !read.includes(queue));
  return [internals.queue, ...new Set(defined)];
}

/** Consumes a queue. Where time stands still, a wait for it would never end, so it ends the worker. */
async function consumeNow(bq: BabelQueue, options: DrainOptions): Promise<ConsumeResult> {
  const { internals } = bq;
  const consuming = bq.consume({ ...options, waitMs: 0 });
  if (internals.clock === systemClock && !timersAreFake()) return await consuming;
  let hasEnded = false;
  const end = (): void => void (hasEnded = true);
  consuming.then(end, end);
  while (true) {
    await systemClock.sleep(0);
    const timePasses = !hasEnded && internals.clock === systemClock && await timersRun();
    if (hasEnded) return await consuming;
    if (!timePasses) internals.endIfWaiting(options.queue ?? internals.queue);
  }
}
