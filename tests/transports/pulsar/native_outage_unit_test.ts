/**
 * Tests which disconnections of the native client count as an outage
 * (`transports/pulsar/clients/native_outages.ts`). `native_outage_test.ts` uses the real addon.
 *
 * Every 5 s, a _check_ calls the consumer's `isConnected()`. Three failed checks in a row are an
 * _outage_, and the consumer is reported as lost. But if a _lookup_ shows that the topic has
 * several partitions, some of them may still deliver, so there is only a warning.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { PulsarClient } from "@bq/pulsar";
import type { Admin } from "../../../transports/pulsar/clients/admin_api.ts";
import type { ConsumerSetup } from "../../../transports/pulsar/client.ts";
import { NativeAdapter } from "../../../transports/pulsar/clients/native.ts";
import { test } from "../../fixtures/harness.ts";

/** A lookup's result. A number is the partition count, which is 0 for an unpartitioned topic. */
type Lookup = number | "fails" | "hangs";

interface Reports {
  readonly lostAtMs: number[];
  readonly warnedAtMs: number[];
}

function partitionNames(lookup: Lookup): Promise<string[]> {
  if (lookup === "hangs") return new Promise(() => {});
  if (lookup === "fails") return Promise.reject(new Error("ConnectError"));
  if (lookup === 0) return Promise.resolve(["orders"]);
  return Promise.resolve(Array.from({ length: lookup }, (_, n) => `orders-partition-${n}`));
}

function failedChecks(count: number): boolean[] {
  return Array(count).fill(false);
}

/**
 * Runs one check for each of `isConnected()`'s `answers`, closes the consumer, and waits a minute
 * for late reports. If `answers` is undefined, the consumer has no `isConnected` method.
 */
async function runChecks(
  answers: boolean[] | undefined,
  lookUp: (nowMs: number) => Lookup = () => 0,
): Promise<Reports> {
  const clock = fakeClock();
  const startMs = clock.elapsed();
  const nowMs = (): number => clock.elapsed() - startMs;
  const native = {
    close: () => Promise.resolve(),
    ...(answers && { isConnected: () => answers.shift() ?? false }),
  };
  const client = {
    subscribe: () => Promise.resolve(native),
    getPartitionsForTopic: () => partitionNames(lookUp(nowMs())),
  } as unknown as PulsarClient;
  const reports: Reports = { lostAtMs: [], warnedAtMs: [] };
  const emit = (event: object): void => {
    assert.match(JSON.stringify(event), /"warning".*some or all partitions of 'orders'/);
    reports.warnedAtMs.push(nowMs());
  };
  const consumer = await new NativeAdapter(client, {} as Admin, { clock, emit }).openConsumer(
    { topic: { name: "orders" } } as ConsumerSetup,
    { signal: new AbortController().signal, lost: () => reports.lostAtMs.push(nowMs()) },
  );
  await clock.advance(5_000 * (answers?.length ?? 10));
  await consumer.close();
  await clock.advance(60_000);
  return reports;
}

const NO_REPORTS: Reports = { lostAtMs: [], warnedAtMs: [] };

const OUTAGE_LOOKUPS: readonly { what: string; lookup: Lookup }[] = [
  { what: "shows an unpartitioned topic", lookup: 0 },
  { what: "shows one partition", lookup: 1 },
  { what: "fails", lookup: "fails" },
  { what: "hangs", lookup: "hangs" },
];

for (const { what, lookup } of OUTAGE_LOOKUPS) {
  test(`the third failed check in a row is an outage if the lookup ${what}`, async () => {
    const reports = await runChecks([true, ...failedChecks(4)], () => lookup);
    // The check at 5 s succeeds, and those at 10, 15 and 20 s fail.
    assert.deepEqual(reports, { lostAtMs: [20_000], warnedAtMs: [] });
  });
}

for (const partitions of [0, 4]) {
  test(`two short disconnections and a close() are not reported, with ${partitions} partitions`, async () => {
    const reports = await runChecks(
      [...failedChecks(2), true, ...failedChecks(2)],
      () => partitions,
    );
    assert.deepEqual(reports, NO_REPORTS);
  });
}

test("a consumer without 'isConnected' counts as connected", async () => {
  assert.deepEqual(await runChecks(undefined), NO_REPORTS);
});

test("a connected consumer makes no lookup", async () => {
  let lookups = 0;
  await runChecks([true, true, true, true], () => lookups++);
  assert.equal(lookups, 0);
});

test("an unreachable partition causes one warning per disconnection, and no outage", async () => {
  const reports = await runChecks([...failedChecks(9), true, ...failedChecks(9)], () => 2);
  // Each warning comes at the third failed check: 15 s after the start, and 15 s after the
  // successful check at 50 s.
  assert.deepEqual(reports, { lostAtMs: [], warnedAtMs: [15_000, 65_000] });
});

test("a single lookup that hangs while a partition is unreachable is not an outage", async () => {
  const reports = await runChecks(failedChecks(12), (nowMs) => nowMs === 25_000 ? "hangs" : 4);
  assert.deepEqual(reports, { lostAtMs: [], warnedAtMs: [15_000] });
});

test("an unreachable partition becomes an outage when the cluster stops answering lookups", async () => {
  const reports = await runChecks(failedChecks(12), (nowMs) => nowMs > 25_000 ? "hangs" : 4);
  // The last lookup is answered at 25 s. The checks at 30, 35 and 40 s then fail.
  assert.deepEqual(reports, { lostAtMs: [40_000], warnedAtMs: [15_000] });
});
