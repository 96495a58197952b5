/**
 * Tests two operations of one client that browse the same queue
 * (`transports/rabbitmq/admin/turns.ts`). The first has the queue's _lock_, and the second waits
 * for it for up to a minute, unless the first has been idle for 5 s.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { search } from "@bq/core/operations";
import { systemClock } from "@bq/core/transport";
import { idsOn } from "../../../features/operations/records.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { assertFaults } from "../../findings.ts";
import type { Fixture } from "../fixture.ts";
import { idsUpTo, operatorOf, publish, testerOfEachVersion } from "./browsing.ts";

const test = await testerOfEachVersion();
const BATCH_SIZE = 100;

/** Fills the queue, and creates a client whose `elapsed` time passes only if the test says so. */
async function setUp(fixture: Fixture, ids: readonly string[]) {
  await fixture.admin.declare(fixture.queue);
  await publish(fixture, ids);
  const time = { elapsedMs: 0, lockWaits: 0 };
  const clock = {
    ...systemClock,
    elapsed: () => time.elapsedMs,
    sleep: (ms: number, signal?: AbortSignal) => {
      // The transport tries to take the lock every 100 ms.
      if (ms === 100) time.lockWaits++;
      return systemClock.sleep(ms, signal);
    },
  };
  return { ...operatorOf(fixture, {}, { clock }), time };
}

test("two concurrent searches of one client each show every message once", async (fixture) => {
  const ids = idsUpTo(3 * BATCH_SIZE);
  const { bq, warnings } = await setUp(fixture, ids);
  const shown = await Promise.all([idsOn(bq, fixture.queue), idsOn(bq, fixture.queue)]);
  assert.deepEqual(shown, [ids, ids]);
  assert.deepEqual(warnings, []);
});

test("a search rejects after a minute if the client's first search keeps fetching", async (fixture) => {
  // Each batch takes 4 s, which is not idle yet, so the minute is over after 15 batches.
  const { bq, warnings, time } = await setUp(fixture, idsUpTo(15 * BATCH_SIZE));
  let second: Promise<unknown> | undefined;
  let shownCount = 0;
  for await (const _ of search(bq, fixture.queue, { receive: true })) {
    if (shownCount++ % BATCH_SIZE !== 0) continue;
    second ??= idsOn(bq, fixture.queue).catch((error) => error);
    const earlierWaits = time.lockWaits;
    await eventually(() => time.lockWaits > earlierWaits);
    time.elapsedMs += 4_000;
    if (time.elapsedMs === 60_000) assert.match(`${await second}`, /timed out .* for the lock/);
  }
  assert.equal(time.elapsedMs, 60_000);
  assert.deepEqual(warnings, []);
});

test("searches inside a search share its lock after one wait of 5 s, with one warning", async (fixture) => {
  const { admin, queue } = fixture;
  const ids = idsUpTo(3);
  const { bq, warnings, time } = await setUp(fixture, ids);
  const isLockFree = (): Promise<boolean> =>
    admin.matches(`${queue}.turn`, { exclusive: true, durable: false });

  for await (const { id } of search(bq, queue, { receive: true })) {
    const inner = idsOn(bq, queue);
    if (id === "m0") {
      await eventually(() => time.lockWaits >= 2);
      time.elapsedMs += 5_000;
    }
    assert.deepEqual(await inner, ids);
    assert.equal(await isLockFree(), false);
  }
  assertFaults(warnings, /two operations of this client are sharing the lock/);
  assert.equal(await isLockFree(), true);
});
