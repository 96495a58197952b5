/**
 * Which disconnections of the native client count as an outage. `native_outage_test.ts` has the real addon.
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

/** The answer to a lookup: a number of partitions, an error, or none. */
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

function away(checks: number): boolean[] {
  return Array(checks).fill(false);
}

/** Returns the reports of a consumer whose `isConnected` gives these answers, and which is then closed. */
async function reportsOf(
  answers: boolean[] | undefined,
  lookUp: (nowMs: number) => Lookup = () => 0,
): Promise<Reports> {
  const clock = fakeClock();
  const sinceMs = clock.elapsed();
  const nowMs = (): number => clock.elapsed() - sinceMs;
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

const NOTHING: Reports = { lostAtMs: [], warnedAtMs: [] };

test("the third failed check in a row is an outage, unless a lookup shows several partitions", async () => {
  for (const lookup of [0, 1, "fails", "hangs"] as const) {
    const reports = await reportsOf([true, ...away(4)], () => lookup);
    assert.deepEqual({ lookup, ...reports }, { lookup, lostAtMs: [20_000], warnedAtMs: [] });
  }
});

test("short disconnections do not add up, and a close is no outage", async () => {
  for (const partitions of [0, 4]) {
    assert.deepEqual(await reportsOf([...away(2), true, ...away(2)], () => partitions), NOTHING);
  }
});

test("a consumer without 'isConnected' counts as connected", async () => {
  assert.deepEqual(await reportsOf(undefined), NOTHING);
});

test("a connected consumer makes no lookup", async () => {
  let lookups = 0;
  await reportsOf([true, true, true, true], () => lookups++);
  assert.equal(lookups, 0);
});

test("an absent partition keeps the consumer, with one warning for each absence", async () => {
  const reports = await reportsOf([...away(9), true, ...away(9)], () => 2);
  assert.deepEqual(reports, { lostAtMs: [], warnedAtMs: [15_000, 65_000] });
});

test("one lost lookup beside an absent partition is no outage", async () => {
  const reports = await reportsOf(away(12), (nowMs) => nowMs === 25_000 ? "hangs" : 4);
  assert.deepEqual(reports, { lostAtMs: [], warnedAtMs: [15_000] });
});

test("a cluster that goes silent after one of its partitions is an outage", async () => {
  const reports = await reportsOf(away(12), (nowMs) => nowMs > 25_000 ? "hangs" : 4);
  assert.deepEqual(reports, { lostAtMs: [40_000], warnedAtMs: [15_000] });
});
