/**
 * Tests when `consume` returns on a fair queue (`features/companion/fair/intake.ts`).
 *
 * The worker moves a backlog to the companion, and _releases_ it to the broker in portions. It must
 * not return while a released message is still on the broker.
 *
 * @module
 * @level unit
 */

import type { Subscription, Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { Chance } from "../../simulation/chance.ts";
import { type Fleet, key, URN, withFleet } from "./fleet_fixture.ts";

const MESSAGE_COUNT = 200;
const CONCURRENCY = { max: 10, key, fair: true, shared: { perKey: 1 } };

/** Delays each store call, publish and receive by up to 200 ms in each direction. */
function slowDownNetwork(fleet: Fleet, chance: Chance): void {
  const travel = () => fleet.clock.sleep(Math.ceil(200 * chance.next()));
  const callSlowly = async <T>(call: () => Promise<T>): Promise<T> => {
    await travel();
    return await call().finally(travel);
  };
  const withSlowReceives = (subscription: Subscription): Subscription =>
    new Proxy(subscription, {
      get(target, name: keyof Subscription) {
        if (name === "receive") {
          return (max: number, waitMs: number) => callSlowly(() => target.receive(max, waitMs));
        }
        const value = target[name];
        return typeof value === "function" ? value.bind(target) : value;
      },
    });
  fleet.network = ({ apply }) => callSlowly(apply);
  fleet.wrapTransport = (transport): Transport => ({
    ...transport,
    publish: (...args) => callSlowly(() => transport.publish(...args)),
    subscribe: async (...args) => withSlowReceives(await transport.subscribe(...args)),
  });
}

async function consumeBacklog(fleet: Fleet): Promise<void> {
  await fleet.publish(MESSAGE_COUNT, (index) => ({ key: `customer-${index % 5}`, ms: 5 }));
  const { bq, work } = fleet.member({ concurrency: CONCURRENCY });
  await advanceUntilSettled(bq.handle(URN, work).consume({ waitMs: 0 }), fleet.clock);
}

for (let seed = 1; seed <= 20; seed++) {
  test(`consume() handles every released message on a slow network, with seed ${seed}`, () =>
    withFleet(async (fleet) => {
      slowDownNetwork(fleet, new Chance(seed));
      await consumeBacklog(fleet);
      assert.equal(fleet.runs.length, MESSAGE_COUNT);
    }));
}

test("consume({ waitMs: 0 }) returns without waiting if it has released nothing", () =>
  withFleet(async (fleet) => {
    const { bq, work } = fleet.member({ concurrency: CONCURRENCY });
    const consumed = bq.handle(URN, work).consume({ waitMs: 0 }).then(() => fleet.clock.elapsed());
    const tookMs = await advanceUntilSettled(consumed, fleet.clock);
    // The budget covers a few store calls of 2 ms. A wait for released messages takes a second.
    assert.ok(tookMs < 100, `consume() took ${tookMs} ms`);
  }));

test("consume({ waitMs: 0 }) returns after the backlog although new messages trickle in", () =>
  withFleet(async (fleet) => {
    const trickleCount = 100;
    const trickle = async (): Promise<void> => {
      for (let index = 0; index < trickleCount; index++) {
        // The gap is shorter than the second for which the worker awaits a released message.
        await fleet.clock.sleep(300);
        await fleet.publish(1, () => ({ key: "newcomer", ms: 5 }));
      }
    };
    await fleet.publish(MESSAGE_COUNT, (index) => ({ key: `customer-${index % 5}`, ms: 50 }));
    const { bq, work } = fleet.member({ concurrency: { max: 10, key, fair: true } });
    const consumed = bq.handle(URN, work).consume({ waitMs: 0 });
    await advanceUntilSettled(Promise.all([consumed, trickle()]), fleet.clock);

    const newCount = fleet.runs.filter((run) => run.key === "newcomer").length;
    assert.equal(fleet.runs.length - newCount, MESSAGE_COUNT);
    assert.ok(newCount < trickleCount / 2, `consume() stayed for ${newCount} new messages`);
  }));
