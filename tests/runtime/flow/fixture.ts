/**
 * Provides a client with a fake clock and numbered messages, for the tests of `runtime/flow/`.
 *
 * @module
 */

import type { BabelQueueOptions, RunOptions } from "@bq/core";
import type { MemoryTransport } from "@bq/core/types";
import assert from "node:assert/strict";
import { type ClientFixture, URN, withClient } from "../../fixtures/client.ts";

/** A client, with shortcuts to publish messages and to start its worker. */
export interface FlowFixture extends ClientFixture {
  /**
   * Publishes one message per tenant (`"aab"` is three), or a number of messages without a tenant.
   * Each has the data `{ n, tenant }`, where `n` counts from 0 across all calls.
   */
  put(tenants: Iterable<string | undefined> | number, queue?: string): Promise<void>;
  /** Starts the worker, and lets it run as far as it can without advancing the clock. */
  start(options?: RunOptions): Promise<void>;
}

/** Runs `work` with dead letters on by default. Asserts that the closed client leaves no timer. */
export async function withFlow(
  options: BabelQueueOptions & { readonly transport?: MemoryTransport },
  work: (fixture: FlowFixture) => Promise<void>,
): Promise<void> {
  const runs: Promise<void>[] = [];
  let pendingTimers = (): number => 0;
  await withClient({ deadLetter: true, ...options }, (fixture) => {
    const { bq, clock } = fixture;
    let n = 0;
    pendingTimers = () => clock.pending;
    return work({
      ...fixture,
      async put(tenants, queue = "shop") {
        const all = typeof tenants === "number" ? Array.from({ length: tenants }) : [...tenants];
        await bq.publishMany(
          all.map((tenant) => ({ message: URN, data: { n: n++, tenant }, queue })),
        );
      },
      async start(runOptions) {
        runs.push(bq.run(runOptions));
        await clock.advance(0);
      },
    });
  });
  await Promise.all(runs);
  assert.equal(pendingTimers(), 0, `${pendingTimers()} timers are still pending after close()`);
}

/** Returns the largest number of `timesMs` that fall within any period of `spanMs`. */
export function maxCountWithin(timesMs: readonly number[], spanMs: number): number {
  const within = (from: number) => timesMs.filter((at) => at >= from && at < from + spanMs).length;
  return Math.max(0, ...timesMs.map(within));
}
