/**
 * Tests the transport (`transports/rabbitmq/`) on RabbitMQ 3: the shared transport suite, the delay
 * queues, and the behaviour that differs from RabbitMQ 4.
 *
 * A _crash_ is simulated by receiving a message and closing the channel without settling it. A
 * quorum queue counts these deliveries (see `receiving/delivery_limit.ts`).
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { testTransport } from "@bq/core/testing";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { bodyOf, ONE_MESSAGE, withFixture } from "./fixture.ts";
import { FEATURES, rabbitmqHarness } from "./harness.ts";
import { crash, type It, QUORUM, testDelayQueues } from "./server_settings.ts";

const ignore = await absentRabbitmq({ version: 3 });
const broker = brokerOfFile(ignore, () => startRabbitmq({ version: 3 }));
const testIfAvailable: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });
const it: It = (name, work) => testIfAvailable(name, () => withFixture(broker(), work));

testDelayQueues(it, broker);

it("RabbitMQ 3 has no default delivery limit, so with 'deadLetter: false' a message is handled after any number of crashes", async (fixture) => {
  await fixture.admin.declare(fixture.queue, QUORUM);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY);
  // This exceeds RabbitMQ 4's default delivery limit of 20.
  await crash(fixture, 25);
  const { bq, seen } = fixture.client({ deadLetter: false });
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
  assert.deepEqual(seen.of("warning").filter(({ code }) => code === "deliveryLimit"), []);
});

it("by default, a message on RabbitMQ 3 is dead-lettered without running after 15 crashes", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, QUORUM);
  await admin.put(queue, SAMPLE_BODY);
  // Without a limit, the worker assumes 20, and reserves 5 deliveries for writing the dead letter.
  await crash(fixture, 15);
  const { bq } = fixture.client();
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 0);
  const record = JSON.parse(bodyOf(await admin.next(`${queue}.dlq`)));
  assert.match(record.dead_letter.error, /never settled/);
});

it("RabbitMQ 3 warns once when a single active consumer is replaced", async ({ admin, queue, open }) => {
  const settings = { ...QUORUM, "x-single-active-consumer": true };
  await admin.declare(queue, settings);
  for (const body of ["first", "second", "third"]) await admin.put(queue, body);
  const { transport, events } = await open({ arguments: settings });
  const receiving = new AbortController().signal;
  const subscription = await transport.subscribe(queue, { prefetch: 1, receiving, lost() {} });
  const warnings = () => events.filter((event) => event.type === "warning");
  const receiveOne = () =>
    eventually(async () => assert.equal((await subscription.receive(1, 200)).length, 1));

  await receiveOne();
  assert.deepEqual(warnings(), []);

  // Nothing is settled, so each further message needs a new consumer.
  await receiveOne();
  await receiveOne();
  assert.deepEqual(warnings().map(({ code }) => code), ["setting"]);
  assert.match(warnings()[0]!.message, /single active consumer.*Raise the 'prefetch' option/);
});

testTransport(testIfAvailable, "rabbitmq 3", () => rabbitmqHarness(broker()), FEATURES);
