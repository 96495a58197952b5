/**
 * Quorum queues with a delivery limit: messages that the worker returns do not use it up.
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

/** After two counted deliveries, the third one loses the message. */
const LIMIT = 2;
const QUORUM = { "x-queue-type": "quorum", "x-delivery-limit": LIMIT };
const body: Uint8Array = bytes(SAMPLE_BODY);
const never = (): Promise<never> => new Promise(() => {});

/**
 * A clock at a tenth of the speed. The worker has one second to return its messages at a stop, and
 * one to find them without a wait. A busy broker needs more.
 */
const clock: Clock = {
  now: () => systemClock.now(),
  elapsed: () => systemClock.elapsed() / 10,
  sleep: (ms, signal) => systemClock.sleep(ms * 10, signal),
};

/** Bodies in a queue, in any order; it is empty afterwards. */
async function drain({ admin }: Fixture, queue: string): Promise<string[]> {
  const bodies: string[] = [];
  for (let left = await admin.count(queue) ?? 0; left > 0; left--) {
    bodies.push(bodyOf(await admin.take(queue)));
  }
  return bodies.sort();
}

for (const receive of ["consume", "get"] as const) {
  it(`nothing is lost when a worker with unfinished handlers restarts 50 times, by '${receive}'`, async (fixture) => {
    const { admin, client, queue, transport } = fixture;
    await admin.declare(queue, QUORUM);
    const bodies = Array.from(
      { length: 100 },
      (_, n) => SAMPLE_BODY.replace('"id":7', `"id":${1_000 + n}`),
    )
      .sort();
    assert.equal(new Set(bodies).size, 100);
    const { bq: producer } = client();
    await Promise.all(bodies.map((one) => producer.publishRaw(queue, bytes(one))));
    let begun = 0;
    for (let restart = 0; restart < 50; restart++) {
      const { bq, seen } = client(
        { prefetch: 100, concurrency: 3, shutdownTimeoutMs: 0, clock },
        transport({ receive, pollIntervalMs: 50 }),
      );
      let started = 0;
      bq.handle(SAMPLE_URN, () => (started++, never()));
      const stop = new AbortController();
      const run = bq.run({ signal: stop.signal });
      await eventually(() => started === 3, { timeoutMs: 30_000 });
      stop.abort();
      await run;
      await bq.close();
      assert.deepEqual(seen.of("shutdownTimedOut"), [], `restart ${restart}`);
      begun += started;
    }
    assert.equal(begun, 150);
    await eventually(async () => await admin.count(queue) === 100, { timeoutMs: 30_000 });
    assert.deepEqual(await drain(fixture, queue), bodies);
  });
}

it("a message that is returned often is a copy with all properties, and is not counted", async (fixture) => {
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
    const { bq } = client({ shutdownTimeoutMs: 0, clock });
    let started = 0;
    bq.handle(SAMPLE_URN, () => (started++, never()));
    const stop = new AbortController();
    const run = bq.run({ queues: { [queue]: 2 }, signal: stop.signal });
    await eventually(() => started === 1, { timeoutMs: 30_000 });
    stop.abort();
    await run;
    await bq.close();
  }
  const found = [await admin.next(queue)];
  assert.equal(bodyOf(found[0]!), SAMPLE_BODY);
  const { "x-delivery-count": counted = 0, "x-acquired-count": _acquired, ...headers } = headersOf(
    found[0]!,
  );
  assert.ok(Number(counted) <= LIMIT, `${counted}`);
  assert.deepEqual(headers, properties.headers);
  const { headers: _, ...wanted } = properties;
  assert.deepEqual(propertiesOf(found[0]!), wanted);
});

it("a message that is returned at the stop does not reach a second consumer of the same worker", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.put(queue, body);
  const { transport } = await fixture.open();
  for (let round = 0; round < LIMIT; round++) {
    const stop = new AbortController();
    const options = { prefetch: 1, receiving: stop.signal, lost: () => {} };
    const subscription = await transport.subscribe(queue, options);
    const [delivery] = await subscription.receive(1, 30_000);
    // A receive on a full window adds a consumer.
    if (round > 0) await subscription.receive(1, 500);
    stop.abort();
    await subscription.settle([{ delivery: delivery!, settlement: { kind: "return" } }])[0];
    await subscription.close();
  }
  await eventually(async () => await admin.count(queue) === 1, { timeoutMs: 30_000 });
  const header = await admin.isAtLeast("4.3") ? "x-acquired-count" : "x-delivery-count";
  assert.equal(headersOf(await admin.take(queue))[header], LIMIT);
});

it("a record that its full queue refuses is kept on a quorum queue, and written when there is room", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.declare(`${queue}.dlq`, {
    "x-queue-type": "quorum",
    "x-max-length": 1,
    "x-overflow": "reject-publish",
  });
  // A quorum queue is full one message late.
  await eventually(async () => {
    await admin.put(`${queue}.dlq`, "what fills it").catch(() => {});
    return await admin.count(`${queue}.dlq`) === 2;
  }, { timeoutMs: 30_000 });
  for (let restart = 0; restart < 4; restart++) {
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
    assert.deepEqual([runs, seen.of("returned").length], [1, 0]);
    if (restart === 3) {
      await admin.take(`${queue}.dlq`);
      await admin.take(`${queue}.dlq`);
      await seen.waitFor("deadLettered", { timeoutMs: 60_000 });
    }
    stop.abort();
    await run;
    await bq.close();
    assert.equal(seen.of("returned").length, restart === 3 ? 0 : 1);
  }
  assert.equal(await admin.count(queue), 0);
  assert.equal(await admin.count(`${queue}.dlq`), 1);
});

it("an explicit 'prefetch' is the window, on a quorum queue and on a classic one", async (fixture) => {
  const { admin, client } = fixture;
  for (const quorum of [true, false]) {
    const queue = admin.queue();
    await admin.declare(queue, quorum ? QUORUM : {});
    const { bq } = client({ queue, prefetch: 50, concurrency: 2, shutdownTimeoutMs: 0, clock });
    for (let n = 0; n < 60; n++) await admin.put(queue, SAMPLE_BODY);
    let started = 0;
    bq.handle(SAMPLE_URN, () => (started++, never()));
    const stop = new AbortController();
    const run = bq.run({ signal: stop.signal });
    await eventually(async () => started === 2 && await admin.count(queue) === 10, {
      timeoutMs: 30_000,
    });
    // The queue fills a window before it confirms a later publish.
    await admin.put(queue, SAMPLE_BODY);
    assert.equal(await admin.count(queue), 11);
    stop.abort();
    await run;
    await bq.close();
    await eventually(async () => await admin.count(queue) === 61, { timeoutMs: 30_000 });
  }
});

it("consume() with a window beyond the handlers takes all that is there, without waiting", async (fixture) => {
  const { admin, client } = fixture;
  for (const args of [QUORUM, {}]) {
    const queue = admin.queue();
    await admin.declare(queue, args);
    for (let n = 0; n < 20; n++) await admin.put(queue, SAMPLE_BODY);
    const { bq } = client({ queue, prefetch: 50, concurrency: 2, clock });
    bq.handle(SAMPLE_URN, () => {});
    assert.equal((await bq.consume({ waitMs: 0 })).handled, 20);
    await bq.close();
  }
});

it("a copy that its queue refuses is written when there is room, and the stop waits for it", async (fixture) => {
  const { admin, client, queue } = fixture;
  await admin.declare(queue, { ...QUORUM, "x-max-length": 5, "x-overflow": "reject-publish" });
  await admin.put(queue, SAMPLE_BODY);
  await crash(fixture, LIMIT);
  const { bq, seen } = client({ shutdownTimeoutMs: 20_000, maxAttempts: 9 });
  let started = 0;
  bq.handle(SAMPLE_URN, (_, { signal }) => {
    started++;
    return new Promise((_, reject) => signal.addEventListener("abort", reject));
  });
  const run = bq.run();
  await eventually(() => started === 1, { timeoutMs: 30_000 });
  // Full, which a quorum queue notices a message or two late: the message itself is in flight.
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
  for (let room = 0; room < 3; room++) await admin.take(queue);
  await stopping;
  await run;
  await bq.close();
  await eventually(async () => (await drain(fixture, queue)).includes(SAMPLE_BODY), {
    timeoutMs: 30_000,
  });
});

/** Receives the one message of the queue and requeues it, so many times. */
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
  it(`a suspect stays one through 25 requeues, and only crashes end it; ordered keys: ${ordersKeys}`, async (fixture) => {
    await fixture.admin.declare(fixture.queue, { "x-queue-type": "quorum" });
    await fixture.admin.put(fixture.queue, SAMPLE_BODY);
    await crash(fixture, 10);
    for (const { crashes, headers } of await requeue(fixture, 25, { ordersKeys })) {
      assert.deepEqual({ crashes, headers: { ...headers } }, { crashes: 1, headers: {} });
    }
    // With ordered keys, three requeues were in place. RabbitMQ 4.3 does not count those.
    const counted = ordersKeys && !await fixture.admin.isAtLeast("4.3") ? 3 : 0;
    await crash(fixture, 5 - counted);
    assert.equal((await requeue(fixture, 1, { ordersKeys }))[0]!.crashes, 15);
  });
}

it("for a companion, the copy of a suspect is still a redelivery", async (fixture) => {
  await fixture.admin.declare(fixture.queue, { "x-queue-type": "quorum" });
  await fixture.admin.put(fixture.queue, SAMPLE_BODY);
  await crash(fixture, 3);
  for (const { crashes, redelivered } of await requeue(fixture, 6, { countsCrashes: true })) {
    assert.deepEqual({ crashes, redelivered }, { crashes: undefined, redelivered: true });
  }
});
