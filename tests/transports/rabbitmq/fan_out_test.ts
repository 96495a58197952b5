/**
 * Tests events that an exchange delivers to two services
 * (`transports/rabbitmq/receiving/routed_to.ts`). One service's retries, dead letters and redrives
 * must never reach the other.
 *
 * The body's `meta.queue` may name the other service's queue. A dead letter must therefore name the
 * _routed queue_, which the exchange chose. Copies carry that name in the header `bq-routed-to`.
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
async function deadLetterNext(fixture: Fixture, queue: string): Promise<void> {
  const { bq } = fixture.client({ queue, maxAttempts: 1, deadLetter: true });
  await bq.handle(SAMPLE_URN, () => Promise.reject(new Error("down"))).consume(ONE_MESSAGE);
  await bq.close();
}

/** Takes the next dead letter of `queue`, and returns its `original_queue`. */
async function takeOriginalQueue({ admin }: Fixture, queue: string): Promise<string> {
  return JSON.parse(bodyOf(await admin.next(`${queue}.dlq`))).dead_letter.original_queue;
}

const RETRY_PATHS: Readonly<Record<string, () => BabelQueueOptions>> = {
  "a delay queue": () => ({ retry: { baseMs: 1_000, jitter: "none" } }),
  // No delay queue has this delay, so the companion keeps the retry.
  "a companion": () => ({ retry: { baseMs: 100, jitter: "none" }, companion: memoryCompanion() }),
};

for (const [path, createOptions] of Object.entries(RETRY_PATHS)) {
  it(`each service handles an event once, when one retries through ${path} and redrives`, async (fixture) => {
    const { admin, queue: billingQueue } = fixture;
    const ordersQueue = admin.queue();
    await fanOut(fixture, [ordersQueue, billingQueue]);
    const runs = { orders: 0, billing: 0, failed: 0 };
    const headerNames = new Set<string>();
    const orders = fixture.client({ queue: ordersQueue, deadLetter: true });
    const billing = fixture.client({ maxAttempts: 2, deadLetter: true, ...createOptions() });
    orders.bq.handle(SAMPLE_URN, () => void runs.orders++);
    billing.bq.handle(SAMPLE_URN, (_, { headers }) => {
      for (const name of Object.keys(headers)) headerNames.add(name);
      // Two attempts fail before the first redrive, and two after it. So the second redrive depends
      // on the routed queue that the first redrive has carried over.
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
      const count = await admin.count(queue);
      assert.equal(count, 0, `'${queue}' holds ${count} messages`);
    }
    const usedDelayQueue = await admin.count(`${billingQueue}.delay.001000`) !== null;
    assert.equal(usedDelayQueue, path === "a delay queue");
    // `bq-routed-to` is hidden from the handler, and causes no warning.
    assert.deepEqual([...headerNames], []);
    assert.deepEqual(billing.seen.of("warning").filter(({ code }) => /^headers/.test(code)), []);
  });
}

it("a dead letter names the routed queue even if search() has browsed the message", async (fixture) => {
  const { admin, queue } = fixture;
  await fanOut(fixture, [admin.queue(), queue]);
  const found = await Array.fromAsync(search(fixture.client().bq, queue, { receive: true }));
  assert.equal(found.length, 1);
  await deadLetterNext(fixture, queue);
  assert.equal(await takeOriginalQueue(fixture, queue), queue);
});

it("a dead letter names the routed queue even if it failed again in a sandbox queue", async (fixture) => {
  const { admin, queue } = fixture;
  const sandbox = admin.queue();
  await fanOut(fixture, [admin.queue(), queue]);
  await deadLetterNext(fixture, queue);
  await redrive(fixture.client().bq, `${queue}.dlq`, { toQueue: sandbox });
  await deadLetterNext(fixture, sandbox);
  assert.equal(await takeOriginalQueue(fixture, sandbox), queue);
});

it("a dead letter names the routed queue even if the message expired there and was redriven", async (fixture) => {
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
  await deadLetterNext(fixture, queue);
  assert.equal(await takeOriginalQueue(fixture, queue), queue);
});

it("redrive() does not treat a dead-letter queue that is bound to an exchange as the routed queue", async (fixture) => {
  const { admin, queue } = fixture;
  await fanOut(fixture, [queue, `${queue}.dlq`]);
  await admin.take(queue);
  await redrive(fixture.client().bq, `${queue}.dlq`);
  assert.equal(headersOf(await admin.next(queue))["bq-routed-to"], undefined);
});

it("publish() drops a bq-routed-to header, and warns", async ({ admin, client, queue }) => {
  const { bq, seen } = client();
  await bq.publish(SAMPLE_URN, {}, { headers: { "bq-routed-to": "billing" } });
  assert.equal(headersOf(await admin.next(queue))["bq-routed-to"], undefined);
  const warnings = seen.of("warning").map(({ code }) => code);
  assert.ok(warnings.includes("headersDropped"), `the warnings are [${warnings}]`);
});

it("redrive() skips another language's dead letter that names the producer's queue", async (fixture) => {
  const { admin, queue: billingQueue } = fixture;
  const [ordersQueue, dlq] = [admin.queue(), `${billingQueue}.dlq`];
  for (const queue of [ordersQueue, billingQueue, dlq]) await admin.declare(queue);
  const event = EnvelopeCodec.make(SAMPLE_URN, {}, { queue: ordersQueue });
  const block = { reason: "failed", failed_at: 1, original_queue: ordersQueue, lang: "go" };
  await admin.put(dlq, JSON.stringify({ ...event, dead_letter: block }));
  await eventually(async () => await admin.count(dlq) === 1);
  const outcome = async (options: BabelQueueOptions, toQueue?: string) => {
    const { bq } = fixture.client(options);
    const { items } = await redrive(bq, dlq, { dryRun: true, ...(toQueue && { toQueue }) });
    await eventually(async () => await admin.count(dlq) === 1);
    return items.map(({ to, skipped }) => to || skipped);
  };

  assert.deepEqual(await outcome({}), ["noTarget"]);
  assert.deepEqual(await outcome({}, billingQueue), [billingQueue]);
  assert.deepEqual(await outcome({ deadLetter: dlq }), [ordersQueue]);
});
