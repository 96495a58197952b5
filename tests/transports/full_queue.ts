/**
 * A check of retries on a full queue (`runtime/settle/full_queue.ts`) that several brokers share.
 *
 * To retry a message, a worker normally publishes a _copy_ and acknowledges the original. If the
 * queue is too full for the copy, the worker keeps the message and runs the next attempt itself.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { SAMPLE_URN } from "../contract/vectors.ts";
import { eventually } from "../fixtures/harness.ts";

const RETRY_DELAY_MS = 300;

/**
 * Fails the first message of a queue until it is dead-lettered. Asserts that the message gets
 * three attempts, with the retry delay between them.
 *
 * @param refusal Matches the error of each refused copy. Pass undefined if the transport does not
 *   try to publish a copy, so that no write fails.
 * @param fill Refills the queue during each attempt, for a broker whose limit does not count
 *   messages in flight.
 */
export async function assertRetriesInWorker(
  transport: Transport,
  queue: string,
  refusal: RegExp | undefined,
  fill?: () => Promise<unknown>,
): Promise<void> {
  const attempts: number[] = [];
  const waitsMs: number[] = [];
  const writeErrors: string[] = [];
  let isDeadLettered = false;
  let failedAtMs: number | undefined;
  let firstId: unknown;
  const bq = new BabelQueue(transport, {
    queue,
    deadLetter: true,
    maxAttempts: 3,
    retry: { baseMs: RETRY_DELAY_MS, multiplier: 1, jitter: "none" },
    onEvent(event) {
      if (event.type === "writeFailed") writeErrors.push(event.error.message);
      isDeadLettered ||= event.type === "deadLettered";
    },
  });
  bq.handle(SAMPLE_URN, async (_, { attempt, envelope }) => {
    firstId ??= envelope.meta.id;
    if (envelope.meta.id !== firstId) return;
    attempts.push(attempt);
    if (failedAtMs !== undefined) waitsMs.push(performance.now() - failedAtMs);
    await fill?.();
    failedAtMs = performance.now();
    throw new Error("boom");
  });
  const running = bq.run();
  try {
    await eventually(() => isDeadLettered, { timeoutMs: 90_000 });
  } finally {
    await bq.close();
    await running;
  }
  assert.deepEqual(attempts, [1, 2, 3]);
  // The 1 ms is a margin for timer precision.
  assert.ok(waitsMs.every((ms) => ms >= RETRY_DELAY_MS - 1), `the retries waited ${waitsMs} ms`);
  // A copy is refused after attempts 1 and 2. Attempt 3 is dead-lettered instead.
  assert.equal(writeErrors.length, refusal ? 2 : 0);
  for (const error of writeErrors) assert.match(error, refusal!);
}
