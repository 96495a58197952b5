/**
 * What every broker must do with a message that always fails on a full queue.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { SAMPLE_URN } from "../contract/vectors.ts";
import { eventually } from "../fixtures/harness.ts";

const DELAY_MS = 300;

/**
 * Fails the first message of a queue until it is dead-lettered.
 *
 * @param refusal Matches the error of each refused copy. Undefined where the transport tries no copy, so that no write fails.
 * @param fill Runs during each attempt, for a broker that does not count a message in flight.
 */
export async function assertRetriesInWorker(
  transport: Transport,
  queue: string,
  refusal: RegExp | undefined,
  fill?: () => Promise<unknown>,
): Promise<void> {
  const attempts: number[] = [];
  const waitsMs: number[] = [];
  const errors: string[] = [];
  let isDead = false;
  let failedAtMs: number | undefined;
  let id: unknown;
  const bq = new BabelQueue(transport, {
    queue,
    deadLetter: true,
    maxAttempts: 3,
    retry: { baseMs: DELAY_MS, multiplier: 1, jitter: "none" },
    onEvent(event) {
      if (event.type === "writeFailed") errors.push(event.error.message);
      isDead ||= event.type === "deadLettered";
    },
  });
  bq.handle(SAMPLE_URN, async (_, { attempt, envelope }) => {
    if ((id ??= envelope.meta.id) !== envelope.meta.id) return;
    attempts.push(attempt);
    if (failedAtMs !== undefined) waitsMs.push(performance.now() - failedAtMs);
    await fill?.();
    failedAtMs = performance.now();
    throw new Error("boom");
  });
  const running = bq.run();
  try {
    await eventually(() => isDead, { timeoutMs: 90_000 });
  } finally {
    await bq.close();
    await running;
  }
  assert.deepEqual(attempts, [1, 2, 3]);
  assert.ok(waitsMs.every((ms) => ms >= DELAY_MS - 1), String(waitsMs));
  assert.equal(errors.length, refusal ? 2 : 0);
  for (const error of errors) assert.match(error, refusal!);
}
