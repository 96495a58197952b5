/**
 * `drain`: handles all that waits, and throws the errors of handlers.
 *
 * @module
 */

import { systemClock, timersAreFake, timersRun } from "../../core/clock.ts";
import { messageOf } from "../../core/thrown.ts";
import { flag } from "../../internal/util/option_checks.ts";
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
  /**
   * Also handles what the handlers publish, until nothing is ready. Without it, a `concurrency`
   * above 1 can leave such messages on the queue. Retries that wait for their backoff stay.
   *
   * @default {false}
   */
  readonly untilEmpty?: boolean;
}

/**
 * Handles the messages that are ready now, without waiting for more, and rethrows the handlers'
 * errors.
 *
 * With a fake clock, or the fake timers of a test runner, messages that wait for a rate limit, a
 * pause or a backoff stay on the queue. Advance the time and call it again.
 *
 * @param bq The client.
 * @param options The queue, and when to stop.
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
    const why = `${thrown.length} handler calls failed; the first: ${messageOf(thrown[0])}`;
    throw new AggregateError(thrown, `Cannot drain: ${why}`);
  }
  return counts;
}

/** A handler may publish to a queue that has had its turn, so the turns go round until all have found nothing new. */
async function consumeAll(bq: BabelQueue, given: DrainOptions): Promise<ConsumeResult> {
  const { untilEmpty = false, ...options } = given;
  flag("untilEmpty", untilEmpty);
  let last = await consumeNow(bq, options);
  const counts = { ...last };
  const queues = options.queue === undefined ? queuesOf(bq) : [options.queue];
  /** The number of queues in a row that need no further turn. */
  let drained = 0;
  /** The queues that get no further turn, because it could run a retry early. */
  const backingOff = new Set<string>();
  let queue = queues[0]!;
  for (let turn = 1;; turn++) {
    // A worker with a free slot finds the queue empty while a handler runs, which may then publish.
    if (last.handled + last.failed > 0) drained = untilEmpty ? 0 : 1;
    else drained++;
    if (untilEmpty && mayHaveCutBackOff(bq, last)) backingOff.add(queue);
    while (drained < queues.length && backingOff.has(queues[turn % queues.length]!)) {
      drained++;
      turn++;
    }
    if (drained >= queues.length) break;
    const { handled, retried, deadLettered, dropped, released, returned } = counts;
    const received = handled + retried + deadLettered + dropped + released + returned;
    const maxMessages = (options.maxMessages ?? Infinity) - received;
    if (maxMessages <= 0) break;
    queue = queues[turn % queues.length]!;
    last = await consumeNow(bq, { queue, ...(maxMessages < Infinity && { maxMessages }) });
    for (const name of Object.keys(counts) as (keyof ConsumeResult)[]) counts[name] += last[name];
  }
  return counts;
}

/**
 * Where the broker cannot delay, a retry waits in the worker, which requeues it when it ends. It is
 * then ready before its time, and another turn would run it.
 */
function mayHaveCutBackOff(bq: BabelQueue, { retried, released }: ConsumeResult): boolean {
  return bq.transport.policy.retryDelay.kind === "local" && retried + released > 0;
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
