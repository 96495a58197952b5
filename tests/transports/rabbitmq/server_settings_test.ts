/**
 * RabbitMQ 4 with quorum as the default type of a queue, and with a low limit for the size of a message.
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
  "retries that fall due during a restart all come back",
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
      await broker().restart();
      await eventually(() => assert.equal(handled.size, count), { timeoutMs: 240_000 });
      await bq.stop();
      await run;
    }),
  { ignore, timeoutMs: 480_000 },
);

it("clients that meet a new quorum queue at the same time all publish", async (fixture) => {
  const clients = await Promise.all(Array.from({ length: 6 }, () => fixture.open()));
  for (let round = 0; round < 5; round++) {
    const queue = fixture.admin.queue();
    const outcomes = await Promise.all(clients.map(async ({ transport }, index) => {
      // Half of them find the queue that the others declare.
      if (index % 2 === 1) { while (await fixture.admin.count(queue) === null); }
      return await transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
    }));
    assert.deepEqual(outcomes.flat(), clients.map(() => ({ status: "confirmed" })));
  }
});

/** Lets a worker take one message; returns how often its handler ran. */
async function runsOf(
  fixture: Fixture,
  options: BabelQueueOptions,
  transport: RabbitmqOptions = {},
): Promise<number> {
  const { bq } = fixture.client(options, fixture.transport(transport));
  let runs = 0;
  bq.handle(SAMPLE_URN, () => void runs++);
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  return runs;
}

for (
  const [name, times, options, transport] of [
    ["the default limit", 15, {}, {}],
    ["the default limit, with more attempts than it allows", 20, { maxAttempts: 25 }, {
      receive: "get",
    }],
    ["a limit in 'arguments'", 5, {}, { arguments: { ...QUORUM, "x-delivery-limit": 10 } }],
  ] as const
) {
  it(`a message that ends its workers gets a record before the broker deletes it: ${name}`, async (fixture) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, (transport as RabbitmqOptions).arguments);
    await admin.put(queue, SAMPLE_BODY);
    await crash(fixture, times);
    assert.equal(await runsOf(fixture, { deadLetter: true, ...options }, transport), 0);
    const record = JSON.parse(bodyOf(await admin.next(`${queue}.dlq`)));
    assert.match(record.dead_letter.error, /never settled/);
    assert.equal(await admin.count(queue), 0);
  });
}

it("crashes far from the delivery limit use no attempt", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY);
  await crash(fixture, 14);
  assert.equal(await runsOf(fixture, { deadLetter: true, maxAttempts: 1 }), 1);
});

it("a count of deliveries that the publisher wrote is not the broker's", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY, { headers: { "x-delivery-count": 19 } });
  assert.equal(await runsOf(fixture, { deadLetter: true }), 1);
});

it("without 'deadLetter', such a message is handled with the warning deliveryLimit", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY, { messageId: "m" });
  await crash(fixture, 15);
  const { bq, seen } = fixture.client();
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
  const warning = seen.of("warning").find(({ code }) => code === "deliveryLimit");
  assert.match(
    `${warning?.message}`,
    /message 'm' .* delivered 15 times.*set the 'deadLetter' option/,
  );
});
