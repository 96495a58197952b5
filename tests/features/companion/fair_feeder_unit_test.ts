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
import { linkOf } from "../../../features/companion/admin.ts";
import type { Demand } from "../../../features/companion/fair/demand.ts";
import { Feeder } from "../../../features/companion/fair/feeder.ts";
import { Line } from "../../../features/companion/fair/line.ts";
import type { BabelQueue } from "@bq/core";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { countFairBacklog } from "../../fixtures/fair_line.ts";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, SECOND, withFixture } from "./fixture.ts";

/** Fills a line, and creates the feeder of an idle worker that wants one message at a time. */
async function setUp(bq: BabelQueue, bodies: readonly string[]) {
  const link = await linkOf(bq);
  const line = new Line(link, "default");
  const { entries } = await line.add(bodies.map((body) => ({
    delivery: { queue: "default", body: bytes(body), headers: {}, counting: {} },
    key: "a",
    hasHadTurn: false,
  })));
  line.confirm(entries.filter((entry) => entry !== undefined));
  const shares = { skipsBefore: () => 0 };
  const demand = {
    wanted: 1,
    ahead: 0,
    pace: 0,
    unservedMs: Infinity,
    shares,
  } as unknown as Demand;
  const worker = { options: { flow: {} } } as CompanionWorker;
  return { link, line, entries, feeder: new Feeder(link, { line, demand, worker }, () => {}) };
}

test("an entry whose publish fails becomes a due timer, and the next claim waits for 1 s", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq } = client();
    const { link, entries, feeder } = await setUp(bq, ["first", "second"]);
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
      const { link, line, feeder } = await setUp(client().bq, ["claimed"]);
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
