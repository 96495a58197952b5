/**
 * Tests a fair queue's feeder when the broker or the store fails
 * (`features/companion/fair/feeder.ts` and `upkeep.ts`).
 *
 * The _line_ is the queue's backlog in the companion's store. The feeder _claims_ its entries for a
 * lease of 15 s, and publishes them. To _recover_ an expired claim is to put its entries back.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { countFairBacklog } from "../../fixtures/fair_line.ts";
import { test } from "../../fixtures/harness.ts";
import { setUpFeeder } from "./feeder_fixture.ts";
import { BROKERS, SECOND, withFixture } from "./fixture.ts";

test("an entry whose publish fails becomes a due timer, and the next claim waits for 1 s", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq } = client();
    const { link, entries, feeder } = await setUpFeeder(bq, ["first", "second"]);
    const { publish } = bq.transport;
    bq.transport.publish = () => Promise.reject(new Error("the broker is down"));
    feeder.feed(0);
    await feeder.idle();
    const [timer] = await link.calls.call(
      "read a fair queue",
      (store, signal) => store.list(link.names.of("default"), { max: 1, maxBytes: 1_000 }, signal),
    );
    assert.equal(timer?.id, entries[0]!.id);
    assert.equal(timer?.dueAtMs, clock.now());

    // The broker is back, but the second entry stays in the line until the backoff ends.
    bq.transport.publish = publish;
    await clock.advance(SECOND - 1);
    feeder.feed(0);
    await feeder.idle();
    assert.equal(await countFairBacklog(bq, "default"), 1);

    await clock.advance(1);
    feeder.feed(0);
    await feeder.idle();
    assert.equal(await countFairBacklog(bq, "default"), 0);
  }));

for (
  const { when, wasDown, isDown, recovers } of [
    { when: "if the store has always been up", wasDown: false, isDown: false, recovers: true },
    { when: "during a store outage", wasDown: false, isDown: true, recovers: false },
    { when: "after a store outage", wasDown: true, isDown: false, recovers: false },
  ]
) {
  test(`recoverExpired() ${recovers ? "recovers" : "leaves"} an expired claim ${when}`, () =>
    withFixture(BROKERS.redis, async ({ client, clock }) => {
      const { link, line, feeder } = await setUpFeeder(client().bq, ["claimed"]);
      // The store itself keeps working, so that an unwanted recovery would succeed.
      const reportOutage = (value: boolean) =>
        Object.defineProperty(link.calls, "isDown", { value, configurable: true });
      await line.claim(1);
      reportOutage(wasDown);
      feeder.upkeep.tick();
      await clock.advance(15 * SECOND);

      reportOutage(isDown);
      await feeder.upkeep.recoverExpired();

      reportOutage(false);
      assert.equal((await line.claim(1)).length, recovers ? 1 : 0);
    }));
}
