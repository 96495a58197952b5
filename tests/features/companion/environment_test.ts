/**
 * A store that two brokers share, a clock that is off, and timers that need an operator.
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

/** Returns a client on memory with the location of a transport, which is never opened. */
function at({ client }: Fixture, { forTools }: Transport) {
  const made = client({}, (own) =>
    new Proxy(own, {
      get: (_, name) =>
        name === "forTools" ? { location: forTools!.location } : Reflect.get(own, name),
    }));
  made.bq.handle(URN, () => {});
  return made;
}

async function faultsOf({ client }: Fixture) {
  return (await diagnose(client().bq)).filter(({ level }) => level !== "ok").map(({ check }) =>
    check
  );
}

for (
  const [what, first, second, codes] of [
    ["two servers", redis("redis://127.0.0.1:1"), redis("redis://127.0.0.1:2"), [
      "companionShared",
    ]],
    ["two databases", redis("redis://127.0.0.1:1/0"), redis("redis://127.0.0.1:1/1"), [
      "companionShared",
    ]],
    [
      "two groups of one cluster",
      kafka("kafka://127.0.0.1:1,127.0.0.1:2"),
      kafka("kafka://127.0.0.1:2", { groupId: "b" }),
      [],
    ],
  ] as const
) {
  test(`one store for ${what} gives ${codes[0] ?? "no warning"}`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const [publisher, worker] = [at(fixture, first), at(fixture, second)];
      await publisher.bq.publish(URN, {}, { delayMs: 48 * HOUR });
      await publisher.bq.close();
      await start(worker.bq, fixture.clock);
      assert.deepEqual(warningsOf(worker.seen), codes);
      assert.deepEqual(await faultsOf(fixture), codes);
      assert.equal((await (await companionAdmin(worker.bq)).workers()).length, 1);
      await worker.bq.close();
      await fixture.clock.advance(24 * HOUR);
      assert.deepEqual(await faultsOf(fixture), []);
    }));
}

for (
  const [seconds, codes] of [[5, []], [6, ["companionClock"]], [-6, ["companionClock"]]] as const
) {
  test(`a clock that differs from the store's by ${seconds} s gives ${codes[0] ?? "no warning"}`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      fixture.store.now = () => Promise.resolve(fixture.clock.now() + seconds * SECOND);
      const { bq, seen } = at(fixture, BROKERS.redis());
      await start(bq, fixture.clock);
      assert.deepEqual(warningsOf(seen), codes);
    }));
}

test("doctor finds overdue and parked timers, also of a queue that the broker does not list", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq } = fixture.client({ queue: "mail" });
    await bq.publish(URN, {}, { delayMs: HOUR });
    assert.deepEqual(await faultsOf(fixture), []);
    await fixture.clock.advance(2 * HOUR);
    assert.deepEqual(await faultsOf(fixture), ["timersOverdue"]);
    const queue = (await companionAdmin(bq)).fullNameOf("mail");
    await fixture.store.put([timer("unreadable", { queue, dueAtMs: 0 })], NEVER_ABORTED);
    bq.handle(URN, () => {});
    await start(bq, fixture.clock);
    await fixture.clock.advance(5 * SECOND);
    assert.deepEqual(await faultsOf(fixture), ["timersParked"]);
  }));
