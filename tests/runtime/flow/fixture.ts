/**
 * A running worker on the fake clock, for the tests of the flow.
 *
 * @module
 */

import type { BabelQueueOptions, RunOptions } from "@bq/core";
import type { MemoryTransport } from "@bq/core/types";
import assert from "node:assert/strict";
import { type ClientFixture, URN, withClient } from "../../fixtures/client.ts";

/** A client, and what its tests need. */
export interface FlowFixture extends ClientFixture {
  /** Publishes one message for each tenant. Their `n` counts on from 0. */
  put(tenants: Iterable<string | undefined> | number, queue?: string): Promise<void>;
  /** Starts the worker, and lets it do what it can without time. */
  start(options?: RunOptions): Promise<void>;
}

/** Runs a test. At its end no timer may be left. */
export async function withFlow(
  options: BabelQueueOptions & { readonly transport?: MemoryTransport },
  work: (fixture: FlowFixture) => Promise<void>,
): Promise<void> {
  const runs: Promise<void>[] = [];
  let pending = (): number => 0;
  await withClient({ deadLetter: true, ...options }, (fixture) => {
    const { bq, clock } = fixture;
    let n = 0;
    pending = () => clock.pending;
    return work({
      ...fixture,
      async put(tenants, queue = "shop") {
        const all = typeof tenants === "number" ? Array.from({ length: tenants }) : [...tenants];
        await bq.publishMany(
          all.map((tenant) => ({ message: URN, data: { n: n++, tenant }, queue })),
        );
      },
      async start(given) {
        runs.push(bq.run(given));
        await clock.advance(0);
      },
    });
  });
  await Promise.all(runs);
  assert.equal(pending(), 0, "a timer is left");
}

/** The most times that lie within one span. */
export function maxCountWithin(timesMs: readonly number[], spanMs: number): number {
  const within = (from: number) => timesMs.filter((at) => at >= from && at < from + spanMs).length;
  return Math.max(0, ...timesMs.map(within));
}
