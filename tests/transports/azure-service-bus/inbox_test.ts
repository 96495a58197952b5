/**
 * Messages that arrive between two receives, on the credit that the first one has left.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { type Subscription, systemClock } from "@bq/core/transport";
import rhea from "rhea";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, peerTests } from "./fixture.ts";

const test = peerTests();

/** Returns a subscription that has not handed out its only message, which had `count` deliveries. */
async function withLateMessage(
  fixture: Fixture,
  { count = 0, clock = systemClock } = {},
): Promise<Subscription> {
  const subscription = await fixture.subscribe(await fixture.opened(fixture.make(), { clock }));
  await fixture.store("first", { group_id: "one" });
  const [first] = await subscription.receive(2, 30_000);
  await fixture.store(SAMPLE_BODY, { group_id: "two" }, count);
  await eventually(async () => (await fixture.messages())[1]!.locked);
  // Its answer follows the late message on the connection.
  await settleOne(subscription, first!, { kind: "ack" });
  return subscription;
}

for (const sessions of [false, true]) {
  test(
    `a late message keeps its lock until the next receive, sessions: ${sessions}`,
    async (fixture) => {
      const subscription = await withLateMessage(fixture);
      // Each renewal comes after half a lock period, so the first lock has ended by the third.
      await eventually(async () => (await fixture.call("state", fixture.queue)).renewals >= 3);
      const [late] = await subscription.receive(1, 30_000);
      assert.ok(late!.leaseUntilMs! > Date.now());
      assert.deepEqual((await fixture.messages()).map(({ count }) => count), [0]);
      assert.equal(await settleOne(subscription, late!, { kind: "ack" }), "settled");
    },
    { sessions, lockMs: 4_000 },
  );
}

test("a late message has no lease when the process has slept through its lock", async (fixture) => {
  let sleptMs = 0;
  const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + sleptMs };
  const subscription = await withLateMessage(fixture, { clock });
  sleptMs = 301_000;
  const [late] = await subscription.receive(1, 30_000);
  assert.ok(late!.leaseUntilMs! <= Date.now());
}, { lockMs: 300_000 });

for (const isReceived of [false, true]) {
  test(`a close does not copy a message whose lock is lost, received: ${isReceived}`, async (fixture) => {
    const subscription = await withLateMessage(fixture, { count: 7 });
    if (isReceived) await subscription.receive(1, 30_000);
    await fixture.call("expireLocks", fixture.queue);
    await subscription.close();
    assert.deepEqual((await fixture.messages()).map(({ count }) => count), [8]);
  });
}

test("a message near its limit is received together with those on their way", async (fixture) => {
  const crossing = rhea.message.encode({ body: "on its way" }).toString("base64");
  await fixture.call("configure", fixture.queue, { crossing });
  await fixture.store("suspect", {}, 8);
  const subscription = await fixture.subscribe(await fixture.transport());
  const received = await subscription.receive(2, 30_000);
  assert.deepEqual(received.map(bodyText), ["suspect", "on its way"]);
});

test("a late message is back in the queue before a suspect runs alone", async (fixture) => {
  const receiving = new AbortController();
  const options = { prefetch: 5, receiving: receiving.signal, lost: () => {} };
  const subscription = await (await fixture.transport()).subscribe(fixture.queue, options);
  await fixture.store(SAMPLE_BODY, { application_properties: { "bq-suspect": 1 } });
  const [suspect] = await subscription.receive(5, 30_000);
  await fixture.store(SAMPLE_BODY, {}, 9);
  await eventually(async () => (await fixture.messages())[1]!.locked);
  receiving.abort();
  await subscription.runsAlone!(suspect!);
  const { size, locked, credit } = await fixture.call("state", fixture.queue);
  assert.deepEqual({ size, locked, credit }, { size: 2, locked: 1, credit: 0 });
});
