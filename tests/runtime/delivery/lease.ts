/**
 * A worker at work on messages with leases.
 *
 * @module
 */

import type { BabelQueueOptions } from "@bq/core";
import {
  advanceUntilSettled,
  type ClientFixture,
  latch,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { type ScriptedOptions, ScriptedTransport } from "../scripted.ts";

/** The fixture of a lease test. */
export interface LeaseFixture extends ClientFixture<ScriptedTransport> {
  /** Lets the handlers return. */
  readonly finish: () => void;
  readonly signals: AbortSignal[];
}

/** Runs a test with a running worker. The test decides when the handlers return. */
export async function withLeaseWorker(
  options: BabelQueueOptions & ScriptedOptions,
  work: (fixture: LeaseFixture) => Promise<void>,
): Promise<void> {
  const { leaseMs = 10_000, extends: extend = true, maxConcurrentReceives = 1, ...settings } =
    options;
  const transport = new ScriptedTransport({}, { leaseMs, extends: extend, maxConcurrentReceives });
  await withClient({ transport, ...settings }, async (fixture) => {
    const { bq, clock } = fixture;
    const working = latch();
    const signals: AbortSignal[] = [];
    bq.handle(URN, (_, ctx) => {
      signals.push(ctx.signal);
      return working.opened;
    });
    const running = bq.run();
    await clock.advance(0);
    await work({ ...fixture, finish: working.open, signals });
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
}
