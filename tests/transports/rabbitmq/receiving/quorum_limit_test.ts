/**
 * Tests that a worker's requeues never exhaust a quorum queue's delivery limit
 * (`transports/rabbitmq/receiving/delivery_limit.ts`, `../subscription.ts`).
 *
 * Before RabbitMQ 4.3, a requeue counts as a delivery just as a crash does. So near the limit, the
 * worker requeues by publishing a _copy_, which the broker counts from 0. A _suspect_ is a message
 * whose count is so high that it may be crashing workers.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import type { Clock, Delivery, SubscribeOptions } from "@bq/core/transport";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { bodyOf, type Fixture, headersOf, propertiesOf, withFixture } from "../fixture.ts";
import { crash } from "../server_settings.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 240_000 });

/** The broker redelivers a message twice, and drops it at the third counted requeue. */
const LIMIT = 2;
const QUORUM = { "x-queue-type": "quorum", "x-delivery-limit": LIMIT };
const QUEUE_TYPES = [{ type: "quorum", args: QUORUM }, { type: "classic", args: {} }];
const body: Uint8Array = bytes(SAMPLE_BODY);
const hangForever = (): Promise<never> => new Promise(() => {});

/**
 * Runs at a tenth of real speed. A worker has 1 s to requeue its messages when it stops, and 1 s to
 * find ready messages with `waitMs: 0`. A busy broker needs longer.
 */
const slowClock: Clock = {
  now: () => systemClock.now(),
  elapsed: () => systemClock.elapsed() / 10,
  sleep: (ms, signal) => systemClock.sleep(ms * 10, signal),
};

/** Empties a queue, and returns its bodies, sorted. */
async function drain({ admin }: Fixture, queue: string): Promise<string[]> {
  const bodies: string[] = [];
  for (let remaining = await admin.count(queue) ?? 0; remaining > 0; remaining--) {
    bodies.push(bodyOf(await admin.take(queue)));
  }
  return bodies.sort();
}

for (const receive of ["consume", "get"] as const) {
  it(`nothing is lost when a worker with unfinished handlers restarts 50 times, with receive: '${receive}'`, async (fixture) => {
    const { admin, client, queue, transport } = fixture;
    await admin.declare(queue, QUORUM);
    const bodies = Array.from(
      { length: 100 },
      (_, n) => SAMPLE_BODY.replace('"id":7', `"id":${1_000 + n}`),
    )
      .sort();
    assert.equal(new Set(bodies).size, 100);
    const { bq: producer } = client();
    await Promise.all(bodies.map((text) => producer.publishRaw(queue, bytes(text))));
    let totalStarted = 0;
    for (let restart = 0; restart < 50; restart++) {
      const { bq, seen } = client(
        { prefetch: 100, concurrency: 3, shutdownTimeoutMs: 0, clock: slowClock },
        transport({ receive, pollIntervalMs: 50 }),
      );
      let started = 0;
      bq.handle(SAMPLE_URN, () => {
        started++;
        return hangForever();
      });
      const stop = new AbortController();
      const run = bq.run({ signal: stop.signal });
      await eventually(() => assert.equal(started, 3), { timeoutMs: 30_000 });
      stop.abort();
      await run;
      await bq.close();
      assert.deepEqual(
        seen.of("shutdownTimedOut"),
        [],
        `the shutdown timed out in restart ${restart}`,
      );
      totalStarted += started;
    }
    // Each of the 50 workers started 3 handlers.
    assert.equal(totalStarted, 150);
    await eventually(async () => assert.equal(await admin.count(queue), 100), {
      timeoutMs: 30_000,
    });
    assert.deepEqual(await drain(fixture, queue), bodies);
  });
}

it("a message that is requeued 8 times keeps its properties and headers, and stays within the delivery limit", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue, QUORUM);
  const properties = {
    headers: { "x-attempts": 0, tenant: "7", table: { n: 1 }, "x-schema-version": 1 },
    contentType: "application/json",
    contentEncoding: "utf-8",
    deliveryMode: 2,
    priority: 3,
    correlationId: "c",
    replyTo: "answers",
    expiration: "600000",
    messageId: "m",
    timestamp: 1_700_000_000,
    type: SAMPLE_URN,
    appId: "somebody",
  };
  await admin.put(queue, body, properties);
  await admin.put(queue, "not json", { headers: { "x-attempts": 0 } });
  for (let round = 0; round < 8; round++) {
    const { bq } = client({ shutdownTimeoutMs: 0, clock: slowClock });
    let started = 0;
    bq.handle(SAMPLE_URN, () => {
      started++;
      return hangForever();
    });
    const stop = new AbortController();
    const run = bq.run({ queues: { [queue]: 2 }, signal: stop.signal });
    await eventually(() => assert.equal(started, 1), { timeoutMs: 30_000 });
    stop.abort();
    await run;
    await bq.close();
  }

  const copy = await admin.next(queue);
  assert.equal(bodyOf(copy), SAMPLE_BODY);
  const { "x-delivery-count": deliveryCount = 0, "x-acquired-count": _acquired, ...headers } =
    headersOf(
      copy,
    );
  assert.ok(Number(deliveryCount) <= LIMIT, `the delivery count is ${deliveryCount}`);
  assert.deepEqual(headers, properties.headers);
  const { headers: _, ...expectedProperties } = properties;
  assert.deepEqual(propertiesOf(copy), expectedProperties);
});

it("a message that is requeued during a stop is not delivered to the subscription's second consumer", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.put(queue, body);
  const { transport } = await fixture.open();
  for (let round = 0; round < LIMIT; round++) {
    const stop = new AbortController();
    const options = { prefetch: 1, receiving: stop.signal, lost: () => {} };
    const subscription = await transport.subscribe(queue, options);
    const [delivery] = await subscription.receive(1, 30_000);
    // A receive while the prefetch is full starts a second consumer.
    if (round > 0) await subscription.receive(1, 500);
    stop.abort();
    await subscription.settle([{ delivery: delivery!, settlement: { kind: "return" } }])[0];
    await subscription.close();
  }
  await eventually(async () => assert.equal(await admin.count(queue), 1), { timeoutMs: 30_000 });
  // Each round counts once. A delivery to the second consumer would have counted too.
  const header = await admin.isAtLeast("4.3") ? "x-acquired-count" : "x-delivery-count";
  assert.equal(headersOf(await admin.take(queue))[header], LIMIT);
});

it("a message survives restarts while its dead-letter queue is full, and is dead-lettered once there is room", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.declare(`${queue}.dlq`, {
    "x-queue-type": "quorum",
    "x-max-length": 1,
    "x-overflow": "reject-publish",
  });
  // A quorum queue accepts one message more than its limit.
  await eventually(async () => {
    await admin.put(`${queue}.dlq`, "what fills it").catch(() => {});
    return await admin.count(`${queue}.dlq`) === 2;
  }, { timeoutMs: 30_000 });

  // Three workers stop and requeue the message, which is more than `LIMIT`. The fourth finds room.
  for (let restart = 0; restart < 4; restart++) {
    const isLastWorker = restart === 3;
    const { bq, seen } = client({ deadLetter: true, maxAttempts: 1 });
    let runs = 0;
    bq.handle(SAMPLE_URN, () => {
      runs++;
      throw new Error("boom");
    });
    if (restart === 0) await bq.publishRaw(queue, body);
    const stop = new AbortController();
    const run = bq.run({ signal: stop.signal });
    await seen.waitFor(() => seen.of("writeFailed").length >= 3, { timeoutMs: 60_000 });
    assert.equal(runs, 1, `worker ${restart} ran the handler ${runs} times`);
    assert.equal(seen.of("returned").length, 0, `worker ${restart} requeued before it stopped`);
    if (isLastWorker) {
      await admin.take(`${queue}.dlq`);
      await admin.take(`${queue}.dlq`);
      await seen.waitFor("deadLettered", { timeoutMs: 60_000 });
    }
    stop.abort();
    await run;
    await bq.close();
    const requeues = seen.of("returned").length;
    assert.equal(requeues, isLastWorker ? 0 : 1, `worker ${restart} requeued ${requeues} times`);
  }
  assert.equal(await admin.count(queue), 0);
  assert.equal(await admin.count(`${queue}.dlq`), 1);
});

it("a worker holds exactly 'prefetch' messages, on both quorum and classic queues", async (fixture) => {
  const { admin, client } = fixture;
  for (const { type, args } of QUEUE_TYPES) {
    const queue = admin.queue();
    await admin.declare(queue, args);
    const assertReadyCount = async (expected: number): Promise<void> => {
      const ready = await admin.count(queue);
      assert.equal(ready, expected, `the ${type} queue has ${ready} messages, not ${expected}`);
    };
    const { bq } = client({
      queue,
      prefetch: 50,
      concurrency: 2,
      shutdownTimeoutMs: 0,
      clock: slowClock,
    });
    for (let n = 0; n < 60; n++) await admin.put(queue, SAMPLE_BODY);
    let started = 0;
    bq.handle(SAMPLE_URN, () => {
      started++;
      return hangForever();
    });
    const stop = new AbortController();
    const run = bq.run({ signal: stop.signal });
    // The worker prefetches 50 of the 60 messages.
    await eventually(async () => {
      assert.equal(started, 2, `${started} handlers started on the ${type} queue`);
      await assertReadyCount(10);
    }, { timeoutMs: 30_000 });
    // The queue fills a prefetch before it confirms a later publish, so this count is final.
    await admin.put(queue, SAMPLE_BODY);
    await assertReadyCount(11);
    stop.abort();
    await run;
    await bq.close();
    await eventually(() => assertReadyCount(61), { timeoutMs: 30_000 });
  }
});

it("consume({ waitMs: 0 }) handles every ready message if 'prefetch' exceeds 'concurrency'", async (fixture) => {
  const { admin, client } = fixture;
  for (const { type, args } of QUEUE_TYPES) {
    const queue = admin.queue();
    await admin.declare(queue, args);
    for (let n = 0; n < 20; n++) await admin.put(queue, SAMPLE_BODY);
    const { bq } = client({ queue, prefetch: 50, concurrency: 2, clock: slowClock });
    bq.handle(SAMPLE_URN, () => {});
    const { handled } = await bq.consume({ waitMs: 0 });
    assert.equal(handled, 20, `${handled} of 20 messages were handled on the ${type} queue`);
    await bq.close();
  }
});

it("if a full queue refuses a requeued copy, stop() warns and waits until there is room for it", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue, { ...QUORUM, "x-max-length": 5, "x-overflow": "reject-publish" });
  await admin.put(queue, SAMPLE_BODY);
  // With this delivery count, the worker must requeue the message as a copy.
  await crash(fixture, LIMIT);
  const { bq, seen } = client({ shutdownTimeoutMs: 20_000, maxAttempts: 9 });
  let started = 0;
  bq.handle(SAMPLE_URN, (_, { signal }) => {
    started++;
    return new Promise((_, reject) => signal.addEventListener("abort", reject));
  });
  const run = bq.run();
  await eventually(() => assert.equal(started, 1), { timeoutMs: 30_000 });

  // Fill the queue while the message is in flight. A quorum queue refuses a message or two late.
  let refusals = 0;
  await eventually(async () => {
    await admin.put(queue, "what fills it").catch(() => refusals++);
    return refusals >= 2;
  }, { timeoutMs: 30_000 });
  const stopping = bq.stop();
  await seen.waitFor(
    (event) =>
      event.type === "warning" && event.code === "returnRefused" &&
      /could not requeue a message on '.+' by republishing it/.test(event.message),
    { timeoutMs: 60_000 },
  );

  // Make room for the copy, which lets the stop finish.
  for (let taken = 0; taken < 3; taken++) await admin.take(queue);
  await stopping;
  await run;
  await bq.close();
  await eventually(async () => (await drain(fixture, queue)).includes(SAMPLE_BODY), {
    timeoutMs: 30_000,
  });
});

/** Receives and requeues the queue's only message `times` times, and returns the deliveries. */
async function requeue(
  fixture: Fixture,
  times: number,
  options: Partial<SubscribeOptions>,
): Promise<Delivery[]> {
  const { transport } = await fixture.open({ receive: "get" });
  const subscription = await transport.subscribe(fixture.queue, {
    prefetch: 1,
    deadLetterQueue: `${fixture.queue}.dlq`,
    receiving: new AbortController().signal,
    lost() {},
    ...options,
  });
  const deliveries: Delivery[] = [];
  while (deliveries.length < times) {
    const [delivery] = await subscription.receive(1, 30_000);
    deliveries.push(delivery!);
    await subscription.settle([{ delivery: delivery!, settlement: { kind: "return" } }])[0];
  }
  await subscription.close();
  return deliveries;
}

for (const ordersKeys of [false, true]) {
  // Contract: Q16.
  it(`with ordersKeys: ${ordersKeys}, a suspect stays a suspect through 25 requeues, and only crashes exhaust its deliveries`, async (fixture) => {
    await fixture.admin.declare(fixture.queue, { "x-queue-type": "quorum" });
    await fixture.admin.put(fixture.queue, SAMPLE_BODY);
    // With the default limit of 20, a message is a suspect from a count of 10, and reports 1 crash.
    // From a count of 15 it reports the whole count, and the worker would dead-letter it.
    await crash(fixture, 10);
    for (const { crashes, headers } of await requeue(fixture, 25, { ordersKeys })) {
      assert.deepEqual({ crashes, headers: { ...headers } }, { crashes: 1, headers: {} });
    }

    // With `ordersKeys`, copying starts only at a count of 13, so three requeues were nacks.
    // RabbitMQ 4.3 does not count nacks.
    const countedNacks = ordersKeys && !await fixture.admin.isAtLeast("4.3") ? 3 : 0;
    await crash(fixture, 5 - countedNacks);
    assert.equal((await requeue(fixture, 1, { ordersKeys }))[0]!.crashes, 15);
  });
}

it("with 'countsCrashes', a message that has crashed workers is still marked as redelivered after it is copied", async (fixture) => {
  await fixture.admin.declare(fixture.queue, { "x-queue-type": "quorum" });
  await fixture.admin.put(fixture.queue, SAMPLE_BODY);
  await crash(fixture, 3);
  for (const { crashes, redelivered } of await requeue(fixture, 6, { countsCrashes: true })) {
    assert.deepEqual({ crashes, redelivered }, { crashes: undefined, redelivered: true });
  }
});
