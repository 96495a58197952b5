/**
 * A fixture for tests of leases (`runtime/delivery/lease.ts`): a running worker on a scripted
 * transport. By default, each message has a lease of 10 s, which can be extended.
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
  /** The `ctx.signal` of each handler call, in order. */
  readonly signals: AbortSignal[];
}

/** Runs a test with a running worker. The test decides when the handlers return. */
export async function withLeaseWorker(
  options: BabelQueueOptions & ScriptedOptions,
  work: (fixture: LeaseFixture) => Promise<void>,
): Promise<void> {
  const { leaseMs = 10_000, extends: canExtend = true, maxConcurrentReceives = 1, ...settings } =
    options;
  const transport = new ScriptedTransport({}, {
    leaseMs,
    extends: canExtend,
    maxConcurrentReceives,
  });
  await withClient({ transport, ...settings }, async (fixture) => {
    const { bq, clock } = fixture;
    const handlersMayReturn = latch();
    const signals: AbortSignal[] = [];
    bq.handle(URN, (_, ctx) => {
      signals.push(ctx.signal);
      return handlersMayReturn.opened;
    });
    const running = bq.run();
    await clock.advance(0);
    await work({ ...fixture, finish: handlersMayReturn.open, signals });
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
}
