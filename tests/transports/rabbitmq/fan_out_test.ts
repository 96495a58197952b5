/**
 * Two services receive the same event through an exchange. A retry, a dead letter and a redrive of
 * one service must never reach the other.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { type BabelQueueOptions, EnvelopeCodec } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { search } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { bodyOf, type Fixture, headersOf, ONE_MESSAGE, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

/** Publishes one event through a new exchange. Its `meta.queue` names the first of the queues. */
async function fanOut({ admin }: Fixture, queues: readonly [string, ...string[]]): Promise<void> {
  const exchange = `events-${crypto.randomUUID()}`;
  const channel = await admin.channel();
  await channel.assertExchange(exchange, "topic", { autoDelete: true });
  for (const queue of queues) {
    await admin.declare(queue);
    await channel.bindQueue(queue, exchange, "orders.*");
  }
  const event = EnvelopeCodec.encode(EnvelopeCodec.make(SAMPLE_URN, {}, { queue: queues[0] }));
  channel.publish(exchange, "orders.created", Buffer.from(event));
  for (const queue of queues) await eventually(async () => await admin.count(queue) === 1);
}

/** Dead-letters the next message of a queue. */
async function failOnce(fixture: Fixture, queue: string): Promise<void> {
  const { bq } = fixture.client({ queue, maxAttempts: 1, deadLetter: true });
  await bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down"))).consume(ONE_MESSAGE);
  await bq.close();
}

async function takeOriginalQueue({ admin }: Fixture, queue: string): Promise<string> {
  return JSON.parse(bodyOf(await admin.next(`${queue}.dlq`))).dead_letter.original_queue;
}

const RETRY_PATHS: Readonly<Record<string, () => BabelQueueOptions>> = {
  "a delay queue": () => ({ retry: { baseMs: 1_000, jitter: "none" } }),
  // No delay queue has this delay, so the companion keeps the retry.
  "a companion": () => ({ retry: { baseMs: 100, jitter: "none" }, companion: memoryCompanion() }),
};

for (const [path, optionsOf] of Object.entries(RETRY_PATHS)) {
  it(`each service handles an event once, when one retries through ${path} and redrives`, async (fixture) => {
    const { admin, queue: billingQueue } = fixture;
    const ordersQueue = admin.queue();
    await fanOut(fixture, [ordersQueue, billingQueue]);
    const runs = { orders: 0, billing: 0, failed: 0 };
    const headerNames = new Set<string>();
    const orders = fixture.client({ queue: ordersQueue, deadLetter: true });
    const billing = fixture.client({ maxAttempts: 2, deadLetter: true, ...optionsOf() });
    orders.bq.handle(SAMPLE_URN, () => void runs.orders++);
    billing.bq.handle(SAMPLE_URN, (_, { headers }) => {
      for (const name of Object.keys(headers)) headerNames.add(name);
      // The first redrive fails too, so the second one depends on what the first has carried.
      if (runs.failed === 4) return void runs.billing++;
      runs.failed++;
      throw new Error("the database is down");
    });
    const running = [orders.bq.run(), billing.bq.run()];

    for (const round of [1, 2]) {
      await eventually(() => billing.seen.of("deadLettered").length === round);
      const { items } = await redrive(billing.bq, `${billingQueue}.dlq`);
      assert.deepEqual(items.map(({ to }) => to), [billingQueue]);
    }
    await eventually(() => runs.orders > 0 && runs.billing > 0);
    await Promise.all([orders.bq.close(), billing.bq.close(), ...running]);

    assert.deepEqual(runs, { orders: 1, billing: 1, failed: 4 });
    for (const queue of [ordersQueue, billingQueue, `${billingQueue}.dlq`]) {
      assert.equal(await admin.count(queue), 0, queue);
    }
    const usedDelayQueue = await admin.count(`${billingQueue}.delay.001000`) !== null;
    assert.equal(usedDelayQueue, path === "a delay queue");
    assert.deepEqual([...headerNames], []);
    assert.deepEqual(billing.seen.of("warning").filter(({ code }) => /^headers/.test(code)), []);
  });
}

it("a message that a tool has browsed still names its routed queue", async (fixture) => {
  const { admin, queue } = fixture;
  await fanOut(fixture, [admin.queue(), queue]);
  const found = await Array.fromAsync(search(fixture.client().bq, queue, { receive: true }));
  assert.equal(found.length, 1);
  await failOnce(fixture, queue);
  assert.equal(await takeOriginalQueue(fixture, queue), queue);
});

it("a routed message that fails in a sandbox names its own service's queue", async (fixture) => {
  const { admin, queue } = fixture;
  const sandbox = admin.queue();
  await fanOut(fixture, [admin.queue(), queue]);
  await failOnce(fixture, queue);
  await redrive(fixture.client().bq, `${queue}.dlq`, { toQueue: sandbox });
  await failOnce(fixture, sandbox);
  assert.equal(await takeOriginalQueue(fixture, sandbox), queue);
});

it("a routed message that has expired and is redriven names its own queue", async (fixture) => {
  const { admin, queue } = fixture;
  const expired = admin.queue();
  await admin.declare(expired);
  await admin.declare(`${queue}.dlq`);
  const channel = await admin.channel();
  const exchange = `events-${crypto.randomUUID()}`;
  await channel.assertExchange(exchange, "fanout", { autoDelete: true });
  await channel.assertQueue(queue, { deadLetterExchange: "", deadLetterRoutingKey: expired });
  await channel.bindQueue(queue, exchange, "");
  const event = EnvelopeCodec.encode(EnvelopeCodec.make(SAMPLE_URN, {}, { queue: "orders" }));
  channel.publish(exchange, "orders.created", Buffer.from(event), { expiration: 0 });
  await eventually(async () => await admin.count(expired) === 1);
  await redrive(fixture.client().bq, expired, { toQueue: queue });
  await failOnce(fixture, queue);
  assert.equal(await takeOriginalQueue(fixture, queue), queue);
});

it("a dead-letter queue behind an exchange is not taken for the routed queue", async (fixture) => {
  const { admin, queue } = fixture;
  await fanOut(fixture, [queue, `${queue}.dlq`]);
  await admin.take(queue);
  await redrive(fixture.client().bq, `${queue}.dlq`);
  assert.equal(headersOf(await admin.next(queue))["bq-routed-to"], undefined);
});

it("a publish cannot set the header bq-routed-to", async ({ admin, client, queue }) => {
  const { bq, seen } = client();
  await bq.publish(SAMPLE_URN, {}, { headers: { "bq-routed-to": "billing" } });
  assert.equal(headersOf(await admin.next(queue))["bq-routed-to"], undefined);
  assert.ok(seen.of("warning").some(({ code }) => code === "headersDropped"));
});
