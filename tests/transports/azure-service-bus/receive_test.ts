/**
 * Receives and settles: credit, locks, detached links, sessions, topics, and the bodies of other clients.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { settleOne } from "@bq/core/testing";
import { type Delivery, systemClock } from "@bq/core/transport";
import rhea from "rhea";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { numberedMessages, peerTests } from "./fixture.ts";

const test = peerTests();

test("the bytes of every body form arrive unparsed (A2)", async (fixture) => {
  const spaced = '{ "n": 1.0 }';
  const parts = [Buffer.from('{ "n"'), Buffer.from(": 1.0 }")];
  const subscription = await fixture.subscribe(await fixture.transport());
  for (
    const body of [
      rhea.message.data_section(Buffer.concat(parts)),
      rhea.message.data_sections(parts),
      spaced,
    ]
  ) {
    await fixture.store("", { body, application_properties: { n: 7, on: true, at: new Date(0) } });
    const [delivery] = await subscription.receive(1, 30_000);
    assert.equal(bodyText(delivery!), spaced);
    assert.deepEqual({ ...delivery!.headers }, {
      n: "7",
      on: "true",
      at: "1970-01-01T00:00:00.000Z",
    });
    // The message has no message id.
    assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  }
});

test("different settlements of one tick each reach their own message", async (fixture) => {
  const subscription = await fixture.subscribe(await fixture.transport());
  const kinds = ["ack", "return", "ack", "ack", "return", "return", "ack"] as const;
  const deliveries: Delivery[] = [];
  for (const kind of kinds) {
    await fixture.store(kind);
    deliveries.push(...await subscription.receive(1, 30_000));
  }
  await Promise.all(
    subscription.settle(
      kinds.map((kind, at) => ({ delivery: deliveries[at]!, settlement: { kind } })),
    ),
  );
  assert.deepEqual(await fixture.bodies(), ["return", "return", "return"]);
});

test("a worker locks only as many messages as it has free slots (A10)", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 4 });
  const { promise, resolve } = Promise.withResolvers<void>();
  let begun = 0;
  bq.handle(SAMPLE_URN, () => (begun++, promise));
  await bq.publishMany(numberedMessages(20));
  const work = bq.consume({ maxMessages: 20, waitMs: 30_000 });
  await eventually(() => begun === 4);
  const { locked, credit } = await fixture.call("state", fixture.queue);
  resolve();
  assert.deepEqual([locked, credit, (await work).handled], [4, 0, 20]);
});

test("a message that arrives after the last receive is released at the stop", async (fixture) => {
  const receiving = new AbortController();
  const options = { prefetch: 5, receiving: receiving.signal, lost: () => {} };
  const subscription = await (await fixture.transport()).subscribe(fixture.queue, options);
  await fixture.store("first");
  const [first] = await subscription.receive(5, 30_000);
  await fixture.store("late");
  await eventually(async () => (await fixture.messages())[1]!.locked);
  receiving.abort();
  await eventually(async () => !(await fixture.messages())[1]!.locked);
  assert.equal(await settleOne(subscription, first!, { kind: "ack" }), "settled");
  assert.deepEqual((await fixture.messages()).map(({ count }) => count), [0]);
}, { lockMs: 300_000 });

test("the late answer to a drain does not falsify the next credit", async (fixture) => {
  const crossing = rhea.message.encode({ body: "first" }).toString("base64");
  await fixture.call("configure", fixture.queue, { crossing });
  const subscription = await fixture.subscribe(await fixture.transport());
  assert.deepEqual((await subscription.receive(1, 0)).map(bodyText), ["first"]);
  await fixture.store("second");
  assert.deepEqual((await subscription.receive(3, 30_000)).map(bodyText), ["second"]);
  await subscription.close();
  const left = (await fixture.messages()).map(({ count, locked }) => [count, locked]);
  assert.deepEqual(left, [[1, false], [1, false]]);
});

test("one slow handler does not stop the 2,500 messages behind it", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 100 });
  const { promise, resolve } = Promise.withResolvers<void>();
  let others = 0;
  bq.handle(SAMPLE_URN, ({ n }) => n === 0 ? promise : ++others === 2_500 && resolve());
  await bq.publishMany(numberedMessages(2_501));
  assert.equal((await bq.consume({ maxMessages: 2_501, waitMs: 30_000 })).handled, 2_501);
  assert.deepEqual(await fixture.bodies(), []);
});

for (const sessions of [false, true]) {
  const lock = sessions ? "session lock" : "lock";

  test(`a settlement after the end of the ${lock} changes nothing (A18)`, async (fixture) => {
    await fixture.store(SAMPLE_BODY, { group_id: "one" });
    const subscription = await fixture.subscribe(await fixture.transport());
    const [delivery] = await subscription.receive(1, 30_000);
    await fixture.call("expireLocks", fixture.queue);
    assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "expired");
    assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY]);
  }, { sessions });

  test(
    `a detach that ends the ${lock} aborts its handler, and the worker attaches again (A18)`,
    async (fixture) => {
      const { bq, seen } = fixture.client();
      let deliveries = 0;
      bq.handle(SAMPLE_URN, async (_, { signal }) => {
        if (++deliveries > 1) return;
        await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
        await systemClock.sleep(60_000, signal);
      });
      await bq.publish(SAMPLE_URN, {});
      void bq.run();
      await seen.waitFor("leaseLost");
      await eventually(async () => (await fixture.bodies()).length === 0);
    },
    { sessions, lockMs: 2_000, locksNeedLink: true },
  );

  test(
    `a worker continues after the service closes the connection, sessions: ${sessions}`,
    async (fixture) => {
      const { bq, seen } = fixture.client();
      bq.handle(SAMPLE_URN, () => {});
      void bq.run();
      await eventually(async () => (await fixture.call("state", fixture.queue)).receivers > 0);
      await fixture.call("closeConnections");
      await seen.waitFor("disconnected");
      await bq.publish(SAMPLE_URN, {});
      await seen.waitFor("handled");
    },
    { sessions, lockMs: 5_000 },
  );

  test(`option 'sessions: ${!sessions}' on the other kind of queue is fatal`, async (fixture) => {
    await assert.rejects(
      fixture.client({}, { sessions: !sessions }).bq.run(),
      /option 'sessions' must match/,
    );
  }, { sessions });

  test(`a missing queue is fatal with 'sessions: ${sessions}'`, async (fixture) => {
    await assert.rejects(fixture.client({ queue: "missing" }).bq.run(), /could not be found/);
  }, { sessions });
}

test("two workers keep the order of each session through retries", async (fixture) => {
  const handled: number[] = [];
  const active = new Set<number>();
  let overlaps = 0;
  await fixture.client().bq.publishMany(numberedMessages(360, 3));
  for (const { bq } of [fixture.client(), fixture.client()]) {
    bq.handle(SAMPLE_URN, async (data, { attempt }) => {
      const n = Number(data["n"]);
      if (active.has(n % 3)) overlaps++;
      active.add(n % 3);
      // The work of the handler, during which another one of its session would be seen.
      await systemClock.sleep(1);
      active.delete(n % 3);
      if (n % 7 === 0 && attempt === 1) throw new Error("fails once");
      handled.push(n);
    });
    void bq.run({ concurrency: 2 });
  }
  await eventually(() => handled.length === 360, { timeoutMs: 120_000 });
  const byKey = (a: number, b: number): number => a % 3 - b % 3;
  assert.deepEqual([handled.sort(byKey), overlaps], [[...Array(360).keys()].sort(byKey), 0]);
}, { sessions: true });

test("forty sessions run side by side", async (fixture) => {
  const { bq, seen } = fixture.client();
  const { promise, resolve } = Promise.withResolvers<void>();
  let begun = 0;
  bq.handle(SAMPLE_URN, () => ++begun === 40 ? resolve() : promise);
  await bq.publishMany(numberedMessages(40, 40));
  void bq.run({ concurrency: 40 });
  await eventually(() => seen.of("handled").length === 40);
}, { sessions: true });

test("a worker outlasts the timeouts of an empty session queue", async (fixture) => {
  const { bq, seen } = fixture.client({ deadLetter: false }, {
    clientOptions: { retryOptions: { timeoutInMs: 100 } },
  });
  bq.handle(SAMPLE_URN, () => {});
  void bq.run();
  // More requests than the SDK makes before it gives up.
  await eventually(async () => (await fixture.call("state", fixture.queue)).sessionRequests > 6);
  await fixture.store(SAMPLE_BODY, { group_id: "one" });
  await seen.waitFor("handled");
  assert.deepEqual(seen.events.filter(({ level }) => level === "warn" || level === "error"), []);
}, { sessions: true });

test(
  "each subscription of a topic gets the message and has its own dead-letter queue",
  async (fixture) => {
    const [billing, mail, dead] = ["/Subscriptions/billing", "/Subscriptions/mail", ".billing.dlq"]
      .map((end) => fixture.queue + end) as [string, string, string];
    for (const entity of [billing, mail, dead]) await fixture.call("configure", entity, {});
    const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, (_, { queue }) => assert.equal(queue, mail));
    await bq.publish(SAMPLE_URN, {});
    assert.equal((await bq.consume({ queue: mail, maxMessages: 1, waitMs: 30_000 })).handled, 1);
    await bq.consume({ queue: billing, maxMessages: 1, waitMs: 30_000 });
    assert.equal((await fixture.bodies(dead)).length, 1);
  },
  { topic: true },
);

test("reason and description of a native dead-letter call are cut to their limit (A15)", async (fixture) => {
  await fixture.store(SAMPLE_BODY);
  const subscription = await fixture.subscribe(await fixture.transport());
  const [delivery] = await subscription.receive(1, 30_000);
  const long = "x".repeat(5_000);
  await settleOne(subscription, delivery!, {
    kind: "deadLetterNatively",
    reason: long,
    description: long,
  });
  const { properties } = await fixture.call("take", fixture.subQueue);
  assert.deepEqual(Object.values(properties).map((value) => String(value).length), [4_096, 4_096]);
});

test("a worker whose clock is ten minutes ahead keeps its lease", async (fixture) => {
  const clock = { ...systemClock, now: () => Date.now() + 600_000 };
  const subscription = await fixture.subscribe(await fixture.opened(fixture.make(), { clock }));
  await fixture.store(SAMPLE_BODY);
  const beforeMs = clock.now();
  const [delivery] = await subscription.receive(1, 30_000);
  assert.ok(
    delivery!.leaseUntilMs! > beforeMs && (await subscription.extend!(delivery!))! > beforeMs,
  );
});
