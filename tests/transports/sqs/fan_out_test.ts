/**
 * Tests dead letters and redrives on SQS queues that subscribe to an SNS topic (`transports/sqs/`,
 * `features/operations/changing/fan_out_warning.ts`). The server is moto, because it also
 * implements SNS.
 *
 * The _owner_ of the dead-letter queue `x-dlq` is the queue `x`.
 *
 * @module
 * @level short
 */

import { EnvelopeCodec } from "@bq/core/codec";
import { planRedrive } from "@bq/core/operations";
import { sqsLambda } from "@bq/sqs";
import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { EVENT, runTwoServices } from "../../fixtures/two_services.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { freshQueue } from "./harness.ts";

const ignore = await absentSqs({ kind: "moto" });
const moto = brokerOfFile(ignore, () => startSqs({ kind: "moto" }));

function motoTest(title: string, work: (fixture: Fixture) => Promise<void>): void {
  test(`sqs: ${title}`, () => withFixture(moto().url, work), { ignore });
}

const arnOf = (queue: string) => `arn:aws:sqs:us-east-1:123456789012:${queue}`;
const eventFor = (queue: string) => EnvelopeCodec.make(EVENT, {}, { queue });

async function callSns(Action: string, fields: Record<string, string>): Promise<string> {
  // moto reads the service from the signature's scope, and does not verify it.
  const authorization = "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/sns/aws4_request, " +
    "SignedHeaders=host, Signature=0";
  const body = new URLSearchParams({ Action, ...fields });
  const response = await fetch(moto().url, { method: "POST", headers: { authorization }, body });
  const text = await response.text();
  assert.ok(response.ok, text);
  return text;
}

motoTest(
  "after an SNS fan-out, a redrive reaches only the service that failed",
  async (fixture) => {
    const orders = freshQueue();
    const billing = fixture.queue;
    await fixture.peer.create(orders);
    const TopicArn = /<TopicArn>([^<]+)/.exec(await callSns("CreateTopic", { Name: orders }))![1]!;
    for (const queue of [orders, billing]) {
      await callSns("Subscribe", {
        TopicArn,
        Protocol: "sqs",
        Endpoint: arnOf(queue),
        "Attributes.entry.1.key": "RawMessageDelivery",
        "Attributes.entry.1.value": "true",
      });
    }

    // The event names `orders` as its queue, but fails both of its attempts on `billing`.
    const result = await runTwoServices({
      client: (options) => fixture.client(options).bq,
      publish: () =>
        callSns("Publish", { TopicArn, Message: EnvelopeCodec.encode(eventFor(orders)) }),
      healthyQueue: orders,
      failingQueue: billing,
    });
    assert.deepEqual(result, {
      targets: [billing],
      healthySuccesses: 1,
      failures: 2,
      successesAfterRedrive: 1,
    });
  },
);

motoTest(
  "sqsLambda() takes original_queue from the ARN, or from the envelope if the queue option is a label",
  async (fixture) => {
    const { bq } = fixture.client({ deadLetter: fixture.dead, maxAttempts: 1 });
    bq.handle(EVENT, () => Promise.reject(new Error("down")));
    const body = EnvelopeCodec.encode(eventFor("orders"));
    const record = {
      messageId: "1",
      receiptHandle: "1",
      body,
      eventSourceARN: arnOf(fixture.queue),
    };
    const originalQueueWith = async (options: { queue?: string }) => {
      await sqsLambda(bq, options)({ Records: [record] });
      return JSON.parse((await fixture.take(fixture.dead)).Body).dead_letter.original_queue;
    };
    assert.deepEqual({
      fromArn: await originalQueueWith({}),
      withLabel: await originalQueueWith({ queue: "label" }),
    }, { fromArn: fixture.queue, withLabel: "orders" });
  },
);

motoTest("planRedrive() warns if it bypasses the dead-letter queue's owner", async (fixture) => {
  const orders = freshQueue();
  const shared = `${freshQueue()}-dlq`;
  await fixture.peer.create(orders);
  await fixture.peer.call("CreateQueue", { QueueName: shared });
  const dead_letter = { reason: "failed", failed_at: 1, original_queue: orders, attempts: 3 };
  const letter = JSON.stringify({ ...eventFor(orders), dead_letter });
  for (const queue of [fixture.dead, shared, `${orders}-dlq`]) {
    await fixture.peer.send(queue, letter);
  }
  const warns = async (
    source: string,
    { toQueue, deadLetter = true }: { toQueue?: string; deadLetter?: true | string } = {},
  ) => {
    const { bq } = fixture.client({ deadLetter });
    const plan = await planRedrive(bq, source, { receive: true, toQueue });
    assert.deepEqual(plan.targets, { [orders]: 1 });
    return plan.warnings.some((text) => text.includes("That service would then run them again"));
  };
  assert.deepEqual({
    otherOwner: await warns(fixture.dead),
    namedTarget: await warns(fixture.dead, { toQueue: orders }),
    sharedByOption: await warns(fixture.dead, { deadLetter: fixture.dead }),
    noOwner: await warns(shared),
    ownTarget: await warns(`${orders}-dlq`),
  }, {
    otherOwner: true,
    namedTarget: false,
    sharedByOption: false,
    noOwner: false,
    ownTarget: false,
  });
});
