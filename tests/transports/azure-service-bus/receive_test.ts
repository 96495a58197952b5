/**
 * Tests receiving and settling (`transports/azure-service-bus/subscription.ts` and `receiving/`),
 * on queues with and without sessions, and on topics. The _peer_ (`peer/`) simulates the service.
 *
 * _Credit_ is the number of messages that the service may still send on an AMQP link, and a _drain_
 * cancels unused credit. In a _detach_, the service closes a link. A stored message's `count` is
 * its delivery count.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { type Delivery, systemClock } from "@bq/core/transport";
import rhea from "rhea";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { bodyText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { numberedMessages, peerTests } from "./fixture.ts";

const test = peerTests();

test("each form of AMQP body is received unparsed, and typed properties become string headers (A2)", async (fixture) => {
  // Parsing and re-encoding this JSON would remove the spaces and the ".0".
  const json = '{ "n": 1.0 }';
  const parts = [Buffer.from('{ "n"'), Buffer.from(": 1.0 }")];
  const subscription = await fixture.subscribe(await fixture.transport());
  const forms = [
    { form: "one data section", body: rhea.message.data_section(Buffer.concat(parts)) },
    { form: "two data sections", body: rhea.message.data_sections(parts) },
    { form: "a string value", body: json },
  ];
  for (const { form, body } of forms) {
    await fixture.store("", { body, application_properties: { n: 7, on: true, at: new Date(0) } });
    const [delivery] = await subscription.receive(1, 30_000);
    const received = bodyText(delivery!);
    assert.equal(received, json, `${form} was received as ${received}`);
    assert.deepEqual({ ...delivery!.headers }, {
      n: "7",
      on: "true",
      at: "1970-01-01T00:00:00.000Z",
    });
    // The ack must work although the message has no message id.
    assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  }
});

test("acks and requeues in one settle() call each apply to the right message", async (fixture) => {
  const subscription = await fixture.subscribe(await fixture.transport());
  const kinds = ["ack", "return", "ack", "ack", "return", "return", "ack"] as const;
  const deliveries: Delivery[] = [];
  for (const kind of kinds) {
    await fixture.store(kind);
    deliveries.push(...await subscription.receive(1, 30_000));
  }
  await Promise.all(
    subscription.settle(
      kinds.map((kind, index) => ({ delivery: deliveries[index]!, settlement: { kind } })),
    ),
  );
  assert.deepEqual(await fixture.bodies(), ["return", "return", "return"]);
});

test("a worker locks only as many messages as it has free slots (A10)", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 4 });
  const mayFinish = Promise.withResolvers<void>();
  let started = 0;
  bq.handle(SAMPLE_URN, () => {
    started++;
    return mayFinish.promise;
  });
  await bq.publishMany(numberedMessages(20));

  const consuming = bq.consume({ maxMessages: 20, waitMs: 30_000 });
  await eventually(() => assert.equal(started, 4));
  const { locked, credit } = await fixture.call("state", fixture.queue);
  mayFinish.resolve();
  const { handled } = await consuming;

  assert.deepEqual({ locked, credit }, { locked: 4, credit: 0 });
  assert.equal(handled, 20);
});

test(
  "when receiving stops, a buffered message is unlocked without raising its delivery count",
  async (fixture) => {
    const receiving = new AbortController();
    const options = { prefetch: 5, receiving: receiving.signal, lost: () => {} };
    const subscription = await (await fixture.transport()).subscribe(fixture.queue, options);
    await fixture.store("first");
    const [first] = await subscription.receive(5, 30_000);
    // This message arrives on the unused credit, and stays buffered in the transport.
    await fixture.store("late");
    await eventually(async () => (await fixture.messages())[1]!.locked);

    receiving.abort();
    await eventually(async () => !(await fixture.messages())[1]!.locked);
    assert.equal(await settleOne(subscription, first!, { kind: "ack" }), "settled");
    assert.deepEqual((await fixture.messages()).map(({ count }) => count), [0]);
  },
  { lockMs: 300_000 },
);

test("a late reply to a drain does not corrupt the credit of the next receive", async (fixture) => {
  // The peer sends this message as the drain arrives, and replies to the drain only after the next
  // receive has granted credit.
  const crossing = rhea.message.encode({ body: "first" }).toString("base64");
  await fixture.call("configure", fixture.queue, { crossing });
  const subscription = await fixture.subscribe(await fixture.transport());
  assert.deepEqual((await subscription.receive(1, 0)).map(bodyText), ["first"]);
  await fixture.store("second");
  assert.deepEqual((await subscription.receive(3, 30_000)).map(bodyText), ["second"]);
  await subscription.close();

  // Closing abandons each message once. Leftover credit would lock a message again.
  const remaining = (await fixture.messages()).map(({ count, locked }) => ({ count, locked }));
  assert.deepEqual(remaining, [{ count: 1, locked: false }, { count: 1, locked: false }]);
});

test("one slow handler does not block the 2,500 messages after it", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 100 });
  // The SDK stalls a link once 2,048 messages have arrived after an unsettled message.
  const othersFinished = Promise.withResolvers<void>();
  let othersHandled = 0;
  bq.handle(SAMPLE_URN, ({ n }) => {
    if (n === 0) return othersFinished.promise;
    othersHandled++;
    if (othersHandled === 2_500) othersFinished.resolve();
    return undefined;
  });
  await bq.publishMany(numberedMessages(2_501));
  assert.equal((await bq.consume({ maxMessages: 2_501, waitMs: 30_000 })).handled, 2_501);
  assert.deepEqual(await fixture.bodies(), []);
});

for (const sessions of [false, true]) {
  const lock = sessions ? "session lock" : "lock";

  test(
    `an ack after the ${lock} has expired returns 'expired', and leaves the message (A18)`,
    async (fixture) => {
      await fixture.store(SAMPLE_BODY, { group_id: "one" });
      const subscription = await fixture.subscribe(await fixture.transport());
      const [delivery] = await subscription.receive(1, 30_000);
      await fixture.call("expireLocks", fixture.queue);
      assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "expired");
      assert.deepEqual(await fixture.bodies(), [SAMPLE_BODY]);
    },
    { sessions },
  );

  test(
    `if a detach loses the ${lock}, the handler is aborted and the worker receives the message again (A18)`,
    async (fixture) => {
      const { bq, seen } = fixture.client();
      const signals: AbortSignal[] = [];
      bq.handle(SAMPLE_URN, async (_, { signal }) => {
        signals.push(signal);
        if (signals.length > 1) return;
        await fixture.call("detach", fixture.queue, "amqp:link:detach-forced");
        await systemClock.sleep(60_000, signal);
      });
      await bq.publish(SAMPLE_URN, {});
      void bq.run();
      await seen.waitFor("leaseLost");
      await eventually(async () => assert.deepEqual(await fixture.bodies(), []));
      assert.ok(signals[0]!.aborted, "the first handler was not aborted");
      assert.ok(signals.length > 1, "the handler did not run again");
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

  test(
    `run() rejects with 'sessions: ${!sessions}' on a queue ${
      sessions ? "with" : "without"
    } sessions`,
    async (fixture) => {
      await assert.rejects(
        fixture.client({}, { sessions: !sessions }).bq.run(),
        /option 'sessions' must match/,
      );
    },
    { sessions },
  );

  test(`run() rejects for a missing queue, sessions: ${sessions}`, async (fixture) => {
    await assert.rejects(fixture.client({ queue: "missing" }).bq.run(), /could not be found/);
  }, { sessions });
}

test("two workers keep the order of each session through retries", async (fixture) => {
  const handled: number[] = [];
  const activeSessions = new Set<number>();
  let overlaps = 0;
  // Message n is in session n % 3. Each session has 120 messages, and a worker releases a session
  // after 100, so the sessions can move between the workers.
  await fixture.client().bq.publishMany(numberedMessages(360, 3));
  const options = { retry: { baseMs: 0 } };
  for (const { bq } of [fixture.client(options), fixture.client(options)]) {
    bq.handle(SAMPLE_URN, async (data, { attempt }) => {
      const n = Number(data["n"]);
      if (activeSessions.has(n % 3)) overlaps++;
      activeSessions.add(n % 3);
      // Stay active briefly, so that a concurrent handler in the same session would be detected.
      await systemClock.sleep(1);
      activeSessions.delete(n % 3);
      if (n % 7 === 0 && attempt === 1) throw new Error("fails once");
      handled.push(n);
    });
    void bq.run({ concurrency: 2 });
  }
  await eventually(() => assert.equal(handled.length, 360), { timeoutMs: 120_000 });

  // The sort is stable, so it preserves the order in which each session's messages were handled.
  const bySession = (a: number, b: number): number => a % 3 - b % 3;
  assert.deepEqual(handled.sort(bySession), [...Array(360).keys()].sort(bySession));
  assert.equal(overlaps, 0);
}, { sessions: true });

test("a worker with a concurrency of 40 handles 40 sessions concurrently", async (fixture) => {
  const { bq, seen } = fixture.client();
  const allStarted = Promise.withResolvers<void>();
  let started = 0;
  bq.handle(SAMPLE_URN, () => {
    started++;
    if (started === 40) allStarted.resolve();
    return allStarted.promise;
  });
  await bq.publishMany(numberedMessages(40, 40));
  void bq.run({ concurrency: 40 });
  await eventually(() => assert.equal(seen.of("handled").length, 40));
}, { sessions: true });

test(
  "a worker keeps receiving, without warnings, when session requests time out on an empty queue",
  async (fixture) => {
    const { bq, seen } = fixture.client({ deadLetter: false }, {
      clientOptions: { retryOptions: { timeoutInMs: 100 } },
    });
    bq.handle(SAMPLE_URN, () => {});
    void bq.run();
    // Wait for more requests than the SDK makes before it gives up.
    await eventually(async () => (await fixture.call("state", fixture.queue)).sessionRequests > 6);
    await fixture.store(SAMPLE_BODY, { group_id: "one" });
    await seen.waitFor("handled");
    assert.deepEqual(seen.events.filter(({ level }) => level === "warn" || level === "error"), []);
  },
  { sessions: true },
);

test(
  "each subscription of a topic gets the message and has its own dead-letter queue",
  async (fixture) => {
    const billing = `${fixture.queue}/Subscriptions/billing`;
    const mail = `${fixture.queue}/Subscriptions/mail`;
    const billingDlq = `${fixture.queue}.billing.dlq`;
    for (const entity of [billing, mail, billingDlq]) await fixture.call("configure", entity, {});
    const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
    // The handler succeeds for mail, and throws for billing.
    bq.handle(SAMPLE_URN, (_, { queue }) => assert.equal(queue, mail));
    await bq.publish(SAMPLE_URN, {});
    assert.equal((await bq.consume({ queue: mail, maxMessages: 1, waitMs: 30_000 })).handled, 1);
    await bq.consume({ queue: billing, maxMessages: 1, waitMs: 30_000 });
    assert.equal((await fixture.bodies(billingDlq)).length, 1);
  },
  { topic: true },
);

test("deadLetterNatively truncates the reason and the description to 4,096 characters (A15)", async (fixture) => {
  await fixture.store(SAMPLE_BODY);
  const subscription = await fixture.subscribe(await fixture.transport());
  const [delivery] = await subscription.receive(1, 30_000);
  const tooLong = "x".repeat(5_000);
  await settleOne(subscription, delivery!, {
    kind: "deadLetterNatively",
    reason: tooLong,
    description: tooLong,
  });
  const { properties } = await fixture.call("take", fixture.subQueue);
  assert.deepEqual(Object.values(properties).map((value) => String(value).length), [4_096, 4_096]);
});

test("a lease and its extension expire in the future even if the local clock is ten minutes ahead", async (fixture) => {
  const clock = { ...systemClock, now: () => Date.now() + 600_000 };
  const subscription = await fixture.subscribe(await fixture.opened(fixture.make(), { clock }));
  await fixture.store(SAMPLE_BODY);
  const beforeMs = clock.now();
  const [delivery] = await subscription.receive(1, 30_000);
  const leaseMs = delivery!.leaseUntilMs! - beforeMs;
  assert.ok(leaseMs > 0, `the lease lasts ${leaseMs} ms`);

  const extendedUntilMs = await subscription.extend!(delivery!);
  assert.ok(
    extendedUntilMs! > beforeMs,
    `extend() returned ${extendedUntilMs}, which is not after ${beforeMs}`,
  );
});
