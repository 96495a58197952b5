/**
 * Tests the warnings about a companion store that two brokers share, or whose clock differs from
 * the client's (`features/companion/store/environment.ts`).
 *
 * Also tests what `diagnose()` reports about _timers_, the delayed messages in that store. A timer
 * that can never be published is _parked_ until an operator deals with it.
 *
 * @module
 * @level short
 */

import { companionAdmin } from "@bq/core/companion";
import { diagnose } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import {
  BROKERS,
  type Fixture,
  HOUR,
  SECOND,
  start,
  URN,
  warningsOf,
  withFixture,
} from "./fixture.ts";
import { NEVER_ABORTED, timer } from "./store_suite.ts";

/** Creates an in-memory client that reports the given transport's location as its own. */
function clientLocatedAt({ client }: Fixture, { forTools }: Transport) {
  const created = client({}, (transport) =>
    new Proxy(transport, {
      get: (_, name) =>
        name === "forTools" ? { location: forTools!.location } : Reflect.get(transport, name),
    }));
  created.bq.handle(URN, () => {});
  return created;
}

async function failedChecks({ client }: Fixture) {
  return (await diagnose(client().bq)).filter(({ level }) => level !== "ok").map(({ check }) =>
    check
  );
}

const SHARED_STORES = [
  {
    what: "two Redis servers",
    first: redis("redis://127.0.0.1:1"),
    second: redis("redis://127.0.0.1:2"),
    codes: ["companionShared"],
  },
  {
    what: "two Redis databases",
    first: redis("redis://127.0.0.1:1/0"),
    second: redis("redis://127.0.0.1:1/1"),
    codes: ["companionShared"],
  },
  {
    what: "two groups of one Kafka cluster",
    first: kafka("kafka://127.0.0.1:1,127.0.0.1:2"),
    second: kafka("kafka://127.0.0.1:2", { groupId: "b" }),
    codes: [],
  },
];

for (const { what, first, second, codes } of SHARED_STORES) {
  test(`sharing a store between ${what} causes ${codes[0] ?? "no warning"}`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const publisher = clientLocatedAt(fixture, first);
      const worker = clientLocatedAt(fixture, second);
      await publisher.bq.publish(URN, {}, { delayMs: 48 * HOUR });
      await publisher.bq.close();
      await start(worker.bq, fixture.clock);
      assert.deepEqual(warningsOf(worker.seen), codes);
      assert.deepEqual(await failedChecks(fixture), codes);
      // The locations are stored in the list of workers, but must not appear as workers.
      assert.equal((await (await companionAdmin(worker.bq)).workers()).length, 1);

      // The stored locations expire after a day.
      await worker.bq.close();
      await fixture.clock.advance(24 * HOUR);
      assert.deepEqual(await failedChecks(fixture), []);
    }));
}

// A difference of up to 5 s counts as harmless.
const CLOCK_SKEWS = [
  { seconds: 5, codes: [] },
  { seconds: 6, codes: ["companionClock"] },
  { seconds: -6, codes: ["companionClock"] },
];

for (const { seconds, codes } of CLOCK_SKEWS) {
  test(`a clock that differs from the store's by ${seconds} s causes ${codes[0] ?? "no warning"}`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      fixture.store.now = () => Promise.resolve(fixture.clock.now() + seconds * SECOND);
      const { bq, seen } = clientLocatedAt(fixture, BROKERS.redis());
      await start(bq, fixture.clock);
      assert.deepEqual(warningsOf(seen), codes);
    }));
}

test("diagnose() reports overdue and parked timers, even for a queue that the broker does not list", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq } = fixture.client({ queue: "mail" });
    // A publisher that stayed open would send the overdue timer itself.
    const { bq: publisher } = fixture.client({ queue: "mail" });
    await publisher.publish(URN, {}, { delayMs: HOUR });
    await publisher.close();
    assert.deepEqual(await failedChecks(fixture), []);

    // The timer becomes due, but no worker is running.
    await fixture.clock.advance(2 * HOUR);
    assert.deepEqual(await failedChecks(fixture), ["timersOverdue"]);

    // A worker publishes the overdue timer, and parks an unreadable timer.
    const queue = (await companionAdmin(bq)).fullNameOf("mail");
    await fixture.store.put([timer("unreadable", { queue, dueAtMs: 0 })], NEVER_ABORTED);
    bq.handle(URN, () => {});
    await start(bq, fixture.clock);
    await fixture.clock.advance(5 * SECOND);
    assert.deepEqual(await failedChecks(fixture), ["timersParked"]);
  }));
