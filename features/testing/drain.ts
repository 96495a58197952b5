/**
 * `drain` lets a test run a client's handlers on the messages that are ready. A worker normally
 * catches a handler's error, which would hide a failed assertion, so `drain` collects the errors
 * from the client's events and rethrows them.
 *
 * @module
 */

import { systemClock, timersAreFake, timersFireOnTheirOwn } from "../../core/clock.ts";
import { messageOf } from "../../core/thrown.ts";
import { flag } from "../../internal/util/option_checks.ts";
import type { BabelQueue, ConsumeResult } from "../../runtime/mod.ts";

/** Options of {@linkcode drain}. */
export interface DrainOptions {
  /**
   * The queue to drain.
   *
   * @default {the client's queue, and those that the definitions of its handlers name}
   */
  readonly queue?: string;
  /**
   * Maximum number of messages to receive. By default there is no limit.
   *
   * @default {undefined}
   */
  readonly maxMessages?: number;
  /**
   * If true, also handles the messages that the handlers publish, until none is ready. Otherwise a
   * `concurrency` above 1 can leave such messages on the queue. Retries that are still in backoff
   * stay on the queue.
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
 * pause or a backoff stay on the queue. Advance the time, then call `drain` again.
 *
 * If you spy on `setTimeout` but its timers still fire, the time counts as real.
 *
 * @param bq The client.
 * @param options The queue, and when to stop.
 * @returns The number of messages with each outcome.
 * @throws the handler's error, unchanged, or an `AggregateError` if several handler calls failed.
 *
 * @example A failing handler fails the test
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { drain } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { maxAttempts: 1 });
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
  const errors: unknown[] = [];
  const errorCollection = (async () => {
    for await (const event of events) {
      const isForDrainedQueue = options.queue === undefined || !("queue" in event) ||
        event.queue === options.queue;
      if (event.type === "failed" && isForDrainedQueue) errors.push(event.error);
    }
  })();
  let counts: ConsumeResult;
  try {
    counts = await consumeAll(bq, options);
    // Yield to the event loop, so that the loop above reads the last events.
    await systemClock.sleep(0);
  } finally {
    await events.return?.();
    await errorCollection;
  }
  if (errors.length === 1) throw errors[0];
  if (errors.length > 1) {
    const summary = `${errors.length} handler calls failed. First error: ${messageOf(errors[0])}`;
    throw new AggregateError(errors, `Cannot drain: ${summary}`);
  }
  return counts;
}

/**
 * Consumes the queues round-robin, and adds up the outcomes. A _pass_ consumes the ready messages
 * of one queue. A handler may publish to a queue that was already consumed, so the passes continue
 * until no queue needs another one.
 */
async function consumeAll(bq: BabelQueue, drainOptions: DrainOptions): Promise<ConsumeResult> {
  const { untilEmpty = false, ...options } = drainOptions;
  flag("untilEmpty", untilEmpty);
  let lastPass = await consumeReady(bq, options);
  const counts = { ...lastPass };
  const queues = options.queue === undefined ? queuesToDrain(bq) : [options.queue];
  /** The number of consecutive queues that need no further pass. */
  let drainedInARow = 0;
  /** The queues to skip, because another pass could run a retry before its backoff has elapsed. */
  const queuesInBackoff = new Set<string>();
  let queue = queues[0]!;
  // `cursor`, modulo the number of queues, is the index of the queue for the next pass.
  for (let cursor = 1;; cursor++) {
    // A handler that ran may have published to any other queue. With `untilEmpty`, its own queue
    // needs another pass too: a worker with a free slot can find the queue empty while a handler is
    // still running and has yet to publish.
    if (lastPass.handled + lastPass.failed > 0) drainedInARow = untilEmpty ? 0 : 1;
    else drainedInARow++;
    if (untilEmpty && mayHaveRequeuedEarly(bq, lastPass)) queuesInBackoff.add(queue);
    while (drainedInARow < queues.length && queuesInBackoff.has(queues[cursor % queues.length]!)) {
      drainedInARow++;
      cursor++;
    }
    if (drainedInARow >= queues.length) break;
    // `failed` is left out, because a failed delivery also counts as retried, dropped and so on.
    const { handled, retried, deadLettered, dropped, released, returned } = counts;
    const receivedCount = handled + retried + deadLettered + dropped + released + returned;
    const maxMessages = (options.maxMessages ?? Infinity) - receivedCount;
    if (maxMessages <= 0) break;
    queue = queues[cursor % queues.length]!;
    lastPass = await consumeReady(bq, { queue, ...(maxMessages < Infinity && { maxMessages }) });
    for (const outcome of Object.keys(counts) as (keyof ConsumeResult)[]) {
      counts[outcome] += lastPass[outcome];
    }
  }
  return counts;
}

/**
 * Returns true if a pass may have made a retry ready before its backoff has elapsed. If the broker
 * cannot delay messages, the retry waits in the worker, which requeues it when the pass finishes.
 */
function mayHaveRequeuedEarly(
  bq: BabelQueue,
  { retried, released, returned }: ConsumeResult,
): boolean {
  const { retry, retryDelay } = bq.transport.policy;
  if (retry === "impossible") return released + returned > 0;
  return retryDelay.kind === "local" && retried + released > 0;
}

/**
 * Returns the client's queue, followed by the queues that its handlers' message definitions name
 * and that no worker reads yet. A topic counts as read if a queue that it feeds is read.
 */
function queuesToDrain(bq: BabelQueue): string[] {
  const { internals, transport } = bq;
  const readQueues = [internals.queue, ...bq.health().queues.map(({ queue }) => queue)]
    .flatMap((queue) => [queue, transport.forCompanion?.sourceOf?.(queue)]);
  const extraQueues = internals.definedQueues().filter((queue) => !readQueues.includes(queue));
  return [internals.queue, ...new Set(extraQueues)];
}

/**
 * Consumes the ready messages of one queue. With a fake clock or fake timers, a wait for a rate
 * limit, a pause or a backoff would last forever. So this polls the worker, and stops it once it is
 * only waiting.
 */
async function consumeReady(bq: BabelQueue, options: DrainOptions): Promise<ConsumeResult> {
  const { internals } = bq;
  const pendingCounts = bq.consume({ ...options, waitMs: 0 });
  if (internals.clock === systemClock && !timersAreFake()) return await pendingCounts;
  let hasFinished = false;
  const markFinished = (): void => void (hasFinished = true);
  pendingCounts.then(markFinished, markFinished);
  while (true) {
    await systemClock.sleep(0);
    // A spy or a tracer also replaces `setTimeout`, but its timers still fire.
    const isTimeRunning = !hasFinished && internals.clock === systemClock &&
      await timersFireOnTheirOwn();
    if (hasFinished) return await pendingCounts;
    if (!isTimeRunning) internals.endIfWaiting(options.queue ?? internals.queue);
  }
}
