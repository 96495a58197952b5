/**
 * Tests `transports/rabbitmq/` on RabbitMQ 4 with quorum as the default queue type, and with a low
 * `max_message_size`.
 *
 * A quorum queue drops a message that exceeds its _delivery limit_, 20 by default. To prevent that,
 * the worker dead-letters a message 5 deliveries earlier (`receiving/delivery_limit.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { bodyOf, type Fixture, ONE_MESSAGE, withFixture } from "./fixture.ts";
import {
  crash,
  type It,
  MAX_BYTES,
  QUORUM,
  testDelayQueues,
  testSizeLimit,
} from "./server_settings.ts";

const conf = ["default_queue_type = quorum", `max_message_size = ${MAX_BYTES}`];
const ignore = await absentRabbitmq({ conf });
const broker = brokerOfFile(ignore, () => startRabbitmq({ conf }));
const it: It = (name, work) => test(name, () => withFixture(broker(), work), { ignore });

testDelayQueues(it, broker);
testSizeLimit(it);

// Contract: Q5.
test(
  "retries that fall due during a broker restart are all handled",
  () =>
    withFixture(broker(), async ({ client }) => {
      const count = 200;
      const { bq, seen } = client({ retry: { baseMs: 2_000 }, deadLetter: true });
      const handled = new Set<unknown>();
      bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
        if (attempt === 1) throw new Error("the partner is busy");
        handled.add(n);
      });
      await Promise.all(Array.from({ length: count }, (_, n) => bq.publish(SAMPLE_URN, { n })));
      const run = bq.run({ concurrency: 50 });
      await eventually(() => seen.of("retried").length >= count);
      assert.ok(handled.size < count, "every retry was handled before the restart");
      await broker().restart();
      await eventually(() => assert.equal(handled.size, count), { timeoutMs: 240_000 });
      await bq.stop();
      await run;
    }),
  { ignore, timeoutMs: 480_000 },
);

it("concurrent publishes from several clients to a new quorum queue are all confirmed", async (fixture) => {
  const clients = await Promise.all(Array.from({ length: 6 }, () => fixture.open()));
  for (let round = 0; round < 5; round++) {
    const queue = fixture.admin.queue();
    const outcomes = await Promise.all(clients.map(async ({ transport }, index) => {
      // Half of the clients publish as soon as another client has declared the queue.
      if (index % 2 === 1) {
        while (await fixture.admin.count(queue) === null) {
          // Poll without a pause, to reach the queue while it may still have no leader.
        }
      }
      return await transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
    }));
    assert.deepEqual(outcomes.flat(), clients.map(() => ({ status: "confirmed" })));
  }
});

/** Lets a worker take one message; returns how often its handler ran. */
async function consumeAndCountRuns(
  fixture: Fixture,
  options: BabelQueueOptions,
  transportOptions: RabbitmqOptions = {},
): Promise<number> {
  const { bq } = fixture.client(options, fixture.transport(transportOptions));
  let runs = 0;
  bq.handle(SAMPLE_URN, () => void runs++);
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  return runs;
}

interface CrashCase {
  readonly limit: string;
  readonly crashes: number;
  readonly options?: BabelQueueOptions;
  readonly transportOptions?: RabbitmqOptions;
}

const CRASH_CASES: readonly CrashCase[] = [
  { limit: "the default delivery limit", crashes: 15 },
  {
    limit: "a delivery limit below maxAttempts",
    crashes: 20,
    options: { maxAttempts: 25 },
    transportOptions: { receive: "get" },
  },
  {
    limit: "a delivery limit of 10 in 'arguments'",
    crashes: 5,
    transportOptions: { arguments: { ...QUORUM, "x-delivery-limit": 10 } },
  },
];

for (const { limit, crashes, options = {}, transportOptions = {} } of CRASH_CASES) {
  it(`with ${limit}, a message is dead-lettered without running after ${crashes} crashes`, async (fixture) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, transportOptions.arguments);
    await admin.put(queue, SAMPLE_BODY);
    await crash(fixture, crashes);
    assert.equal(
      await consumeAndCountRuns(fixture, { deadLetter: true, ...options }, transportOptions),
      0,
    );
    const record = JSON.parse(bodyOf(await admin.next(`${queue}.dlq`)));
    assert.match(record.dead_letter.error, /never settled/);
    assert.equal(await admin.count(queue), 0);
  });
}

it("a message still runs after 14 crashes with maxAttempts: 1, because crashes use no attempt", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY);
  await crash(fixture, 14);
  assert.equal(await consumeAndCountRuns(fixture, { deadLetter: true, maxAttempts: 1 }), 1);
});

it("a message runs normally if its publisher has set x-delivery-count close to the limit", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY, { headers: { "x-delivery-count": 19 } });
  assert.equal(await consumeAndCountRuns(fixture, { deadLetter: true }), 1);
});

it("with 'deadLetter: false', a message is handled after 15 crashes, with a deliveryLimit warning", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY, { messageId: "m" });
  await crash(fixture, 15);
  const { bq, seen } = fixture.client({ deadLetter: false });
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
  const warning = seen.of("warning").find(({ code }) => code === "deliveryLimit");
  assert.match(
    `${warning?.message}`,
    /message 'm' .* delivered 15 times.*remove the 'deadLetter' setting/,
  );
});
