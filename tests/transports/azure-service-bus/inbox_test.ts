/**
 * Tests the buffer for messages that arrive between two receives
 * (`transports/azure-service-bus/receiving/inbox.ts`). The _peer_ (`peer/`) simulates the service.
 *
 * A receive grants _credit_ for several messages, but returns as soon as the first arrives. A
 * _late_ message arrives afterwards on the unused credit. A _suspect_ is a message that may have
 * crashed workers. `MaxDeliveryCount` is 10, and a stored message's `count` is its number of
 * earlier deliveries.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { type Subscription, systemClock } from "@bq/core/transport";
import rhea from "rhea";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Fixture, peerTests } from "./fixture.ts";

const test = peerTests();

/** Returns a subscription that has buffered one late message, with `count` earlier deliveries. */
async function subscribeWithLateMessage(
  fixture: Fixture,
  { count = 0, clock = systemClock } = {},
): Promise<Subscription> {
  const subscription = await fixture.subscribe(await fixture.opened(fixture.make(), { clock }));
  await fixture.store("first", { group_id: "one" });
  const [first] = await subscription.receive(2, 30_000);
  await fixture.store(SAMPLE_BODY, { group_id: "two" }, count);
  await eventually(async () => (await fixture.messages())[1]!.locked);
  // The reply to this ack follows the late message on the connection, so once the ack resolves, the
  // late message has arrived.
  await settleOne(subscription, first!, { kind: "ack" });
  return subscription;
}

for (const sessions of [false, true]) {
  test(
    `a late message keeps its lock until the next receive, sessions: ${sessions}`,
    async (fixture) => {
      const subscription = await subscribeWithLateMessage(fixture);
      // A lock is renewed halfway through, so the original lock has run out by the third renewal.
      await eventually(async () => (await fixture.call("state", fixture.queue)).renewals >= 3);
      const [late] = await subscription.receive(1, 30_000);
      const remainingMs = late!.leaseUntilMs! - Date.now();
      assert.ok(remainingMs > 0, `the lease expired ${-remainingMs} ms ago`);
      assert.deepEqual((await fixture.messages()).map(({ count }) => count), [0]);
      assert.equal(await settleOne(subscription, late!, { kind: "ack" }), "settled");
    },
    { sessions, lockMs: 4_000 },
  );
}

test(
  "a late message has an expired lease if the process was suspended for longer than the lock",
  async (fixture) => {
    let sleptMs = 0;
    const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + sleptMs };
    const subscription = await subscribeWithLateMessage(fixture, { clock });
    sleptMs = 301_000;
    const [late] = await subscription.receive(1, 30_000);
    const remainingMs = late!.leaseUntilMs! - Date.now();
    assert.ok(remainingMs <= 0, `the lease is valid for another ${remainingMs} ms`);
  },
  { lockMs: 300_000 },
);

for (const isReceived of [false, true]) {
  test(`close() does not copy a ${isReceived ? "received" : "buffered"} message whose lock has expired`, async (fixture) => {
    // With only two deliveries left after this one, a requeue normally publishes a copy.
    const subscription = await subscribeWithLateMessage(fixture, { count: 7 });
    if (isReceived) await subscription.receive(1, 30_000);
    await fixture.call("expireLocks", fixture.queue);
    await subscription.close();
    // The expiry counts as the eighth delivery. A copy would appear with a count of 0.
    assert.deepEqual((await fixture.messages()).map(({ count }) => count), [8]);
  });
}

test("if a message is near MaxDeliveryCount, receive() also waits for the messages in transit", async (fixture) => {
  // The peer sends this message just as the transport cancels its unused credit.
  const crossing = rhea.message.encode({ body: "on its way" }).toString("base64");
  await fixture.call("configure", fixture.queue, { crossing });
  // After eight deliveries, the message is on one of its last two.
  await fixture.store("suspect", {}, 8);
  const subscription = await fixture.subscribe(await fixture.transport());
  const received = await subscription.receive(2, 30_000);
  assert.deepEqual(received.map(bodyText), ["suspect", "on its way"]);
});

test("runsAlone() waits until a late message is requeued, so that only the suspect is locked", async (fixture) => {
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
