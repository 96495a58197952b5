/**
 * Tests what happens to a failing message on Pulsar by default, and when the broker refuses its
 * dead letter (`transports/pulsar/policy.ts`).
 *
 * @module
 */

import assert from "node:assert/strict";
import { NonRetriableError } from "@bq/core";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { LONGEST_WAITS } from "../../../fixtures/client.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { failSending } from "../peer.ts";
import { it } from "../shared_broker.ts";

/** Returns the sample envelope with another `id` in its data. */
const bodyWithId = (id: number): string => SAMPLE_BODY.replace('"id":7', `"id":${id}`);

it("with no options, the broker delays a retry by 1 s and then 30 s, and poison is kept", async (fixture) => {
  await fixture.createSubscription();
  const { bq, seen } = fixture.client(LONGEST_WAITS);
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
  await fixture.send("not JSON");
  await fixture.send(SAMPLE_BODY);
  void bq.run();
  await eventually(() => seen.of("retried").length === 2);
  assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [1_000, 30_000]);
  await fixture.holds(fixture.dead, 1);
  await fixture.holds(fixture.queue, 1);
  assert.deepEqual(seen.of("dropped"), []);
});

for (const subscriptionType of ["Exclusive", "Failover"] as const) {
  it(`${subscriptionType}: the default wait does not hold up its key, and a stop keeps the message`, async (fixture) => {
    await fixture.createSubscription();
    const { bq, seen } = fixture.client({}, { subscriptionType });
    const runs: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ id }) => {
      runs.push(id);
      if (id === 1) throw new Error("fails");
    });
    await fixture.send(bodyWithId(1), { key: "one" });
    void bq.run();
    await eventually(() => seen.of("failed").length === 2);

    // The second retry now waits in the worker, which reports it only when the wait is over.
    await fixture.send(bodyWithId(2), { key: "one" });
    await seen.waitFor("handled");
    assert.deepEqual(runs, [1, 1, 2]);
    assert.equal(seen.of("retried").length, 1);

    await bq.stop();
    assert.deepEqual(seen.of("warning").filter(({ code }) => code === "delayCut"), []);
    await fixture.holds(fixture.queue, 1);
  });
}

for (const subscriptionType of ["Shared", "KeyShared"] as const) {
  it(`${subscriptionType}: a copy delayed by 30 s replaces a refused dead letter, also of poison`, async (fixture) => {
    await fixture.createSubscription();
    await fixture.forbidDead();
    const { bq, seen } = fixture.client({}, { subscriptionType });
    const runs: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ id }) => {
      runs.push(id);
      if (id === 1) throw new NonRetriableError("fails");
    });
    for (const body of [bodyWithId(1), "not JSON", bodyWithId(2)]) {
      await fixture.send(body, { key: "one" });
    }
    void bq.run();
    await seen.waitFor("handled");
    await eventually(() => seen.of("retried").length === 2);
    assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [30_000, 30_000]);
    assert.deepEqual(runs, [1, 2]);
    assert.equal(seen.of("writeFailed").length, 2);
    assert.equal(bq.health().ok, true);
    await fixture.holds(fixture.queue, 2);

    // Once the broker accepts them, both copies become dead letters.
    await failSending(fixture.place, fixture.dead, false);
    await eventually(() => seen.of("deadLettered").length === 2, { timeoutMs: 90_000 });
    await fixture.holds(fixture.queue, 0);
    assert.deepEqual(seen.of("deadLettered").map(({ reason }) => reason).sort(), [
      "failed",
      "poison",
    ]);
  });

  it(`${subscriptionType}: a message with an unsupported schema version is requeued if its dead letter is refused`, async (fixture) => {
    await fixture.createSubscription();
    await fixture.forbidDead();
    const { bq, seen } = fixture.client({}, { subscriptionType });
    await fixture.send(SAMPLE_BODY, { key: "one", properties: { "bq-schema-version": "2" } });
    void bq.handle(SAMPLE_URN, () => {}).run();
    await eventually(() => seen.of("returned").length >= 2);
    await failSending(fixture.place, fixture.dead, false);
    assert.equal((await seen.waitFor("deadLettered")).reason, "gated");
    assert.deepEqual(seen.of("retried"), []);
    assert.deepEqual(seen.of("handled"), []);
  });
}
