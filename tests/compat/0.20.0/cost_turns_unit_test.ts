/**
 * Reads the pauses that release 0.20.0 stores when a large cost takes its turn under a shared rate
 * limit: first the turn, `>name`, and then the large turn, `>>name`. A message of the key `acme`
 * needed 95 of 100 tokens. The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { type Fleet, key, withFleet } from "../../features/companion/fleet_fixture.ts";
import { test } from "../../fixtures/harness.ts";
import pauses from "./stored_cost_turns.json" with { type: "json" };

const turn = pauses[0]!;
const largeTurn = pauses[1]!;
const PERIOD_MS = 60_000;

/** Starts a worker under the limit of the stored pauses. Ten messages of a key fill that limit. */
function startWorker(fleet: Fleet): void {
  fleet.start({
    concurrency: 4,
    rateLimit: { name: "tokens", max: 100, perMs: PERIOD_MS, shared: true, key, cost: () => 10 },
  });
}

async function restore(fleet: Fleet, { name, forMs }: typeof turn): Promise<void> {
  await fleet.store.rateLimits(fleet.clock).pause!(name, forMs);
}

test("a turn stored by 0.20.0 holds back its key's new messages, until it ends", () =>
  withFleet(async (fleet) => {
    await restore(fleet, turn);
    startWorker(fleet);
    await fleet.publish(2, (index) => ({ key: index === 0 ? "acme" : "other", ms: 10 }));

    await fleet.clock.advance(turn.forMs - 1_000);
    assert.deepEqual(fleet.runs.map(({ key }) => key), ["other"]);
    await fleet.clock.advance(3_000);
    assert.deepEqual(fleet.runs.map(({ key }) => key), ["other", "acme"]);
  }));

test("a large turn stored by 0.20.0 also holds back a message that was promised a start", () =>
  withFleet(async (fleet) => {
    startWorker(fleet);
    await fleet.publish(10, () => ({ key: "acme", ms: 10 }));
    // So late in the period, the next message waits in the worker, which remembers its promise.
    await fleet.clock.advance(PERIOD_MS - 500);
    await fleet.publish(1, () => ({ key: "acme", ms: 10 }));
    await fleet.clock.advance(100);
    await restore(fleet, largeTurn);

    await fleet.clock.advance(largeTurn.forMs - 1_000);
    assert.equal(fleet.runs.length, 10);
    await fleet.clock.advance(3_000);
    assert.equal(fleet.runs.length, 11);
  }));
