/**
 * The scenario that each broker runs with a client that has no options at all.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { SAMPLE_URN } from "../contract/vectors.ts";
import { eventually } from "../fixtures/harness.ts";

/** A timer may fire slightly early, and Redis' `zset` layout rounds down to a whole second. */
const MARGIN_MS = 1_000;

/** What differs between the brokers' tests. */
export interface DefaultsScenario {
  /** Names the scenario in a failure. */
  readonly label: string;
  readonly transport: Transport;
  readonly queue: string;
  /** Returns the number of dead letters. It may reject while their queue does not exist. */
  countDeadLetters(): Promise<number>;
  /** The worker's fixed prefetch, if the test is about one. */
  readonly prefetch?: number;
}

/**
 * Asserts that a failing message runs three times, the last after at least 27 s, and is then kept as
 * a dead letter. A healthy message with another key must run before the last attempt.
 */
export async function assertDefaultRetries(
  { label, transport, queue, countDeadLetters, prefetch }: DefaultsScenario,
): Promise<void> {
  const bq = prefetch === undefined
    ? new BabelQueue(transport)
    : new BabelQueue(transport, { prefetch });
  const failedAtMs: number[] = [];
  let failuresBeforeHealthy: number | undefined;
  bq.handle(SAMPLE_URN, ({ isHealthy }) => {
    if (isHealthy) {
      failuresBeforeHealthy = failedAtMs.length;
      return;
    }
    failedAtMs.push(performance.now());
    throw new Error("the database is down");
  });
  try {
    await bq.publish(SAMPLE_URN, { isHealthy: false }, { queue, key: "failing" });
    const running = bq.run({ queue });
    await eventually(() => failedAtMs.length === 2);
    await bq.publish(SAMPLE_URN, { isHealthy: true }, { queue, key: "healthy" });
    await eventually(async () => await countDeadLetters() === 1, { timeoutMs: 90_000 });
    await bq.stop();
    await running;
  } finally {
    await bq.close();
  }

  assert.equal(
    failuresBeforeHealthy,
    2,
    `${label}: the healthy message ran after ${failuresBeforeHealthy} failures`,
  );
  assert.equal(failedAtMs.length, 3, `${label}: ${failedAtMs.length} attempts`);
  const lastWaitMs = failedAtMs[2]! - failedAtMs[1]!;
  assert.ok(lastWaitMs >= 27_000 - MARGIN_MS, `${label}: the last retry waited ${lastWaitMs} ms`);
}
