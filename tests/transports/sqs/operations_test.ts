/**
 * Tests the queue operations in `features/operations/`, such as search, export and redrive, on SQS.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../features/operations/concurrent_operations.ts";
import {
  assertNoGapWithoutDeadLetterQueue,
  testErasure,
} from "../../features/operations/erasure_on_broker.ts";
import { testOperations, undoAndRedrive } from "../../features/operations/on_broker.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { redrivenBody } from "../../features/operations/records.ts";
import { Peer } from "./peer.ts";
import { sqsHarness } from "./harness.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

testOperations("sqs", () => sqsHarness(broker()), ignore);
testErasure("sqs", () => sqsHarness(broker()), {
  removes: "deadLetters",
  hidesWorkQueue: true,
  delays: true,
  keepsOrder: false,
  ignore,
});
testErasure("sqs, FIFO", () => sqsHarness(broker(), { fifo: true }), {
  removes: "deadLetters",
  hidesWorkQueue: true,
  ignore,
});
testBesideOthers("sqs", () => sqsHarness(broker()), { messages: 40, rounds: 6, ignore });
testBesideOthers("sqs, FIFO", () => sqsHarness(broker(), { fifo: true }), {
  messages: 20,
  rounds: 2,
  ignore,
});

test(
  "sqs: a dead letter keeps its source queue and attribute types through a search, drop, import and redrive",
  async () => {
    const peer = new Peer(broker().url);
    const queue = `q-${crypto.randomUUID()}`;
    const dlq = `${queue}-moved`;
    await peer.call("CreateQueue", { QueueName: dlq });
    const arnRequest = { QueueUrl: await peer.urlOf(dlq), AttributeNames: ["QueueArn"] };
    const { QueueArn } = (await peer.call("GetQueueAttributes", arnRequest))["Attributes"] as {
      QueueArn: string;
    };
    const RedrivePolicy = JSON.stringify({ deadLetterTargetArn: QueueArn, maxReceiveCount: 1 });
    await peer.call("CreateQueue", { QueueName: queue, Attributes: { RedrivePolicy } });

    // SQS itself dead-letters the message. The body names another queue, so only SQS knows the
    // source.
    const typedAttributes = {
      shard: { DataType: "Number", StringValue: "7" },
      blob: { DataType: "Binary", BinaryValue: "/wA=" },
    };
    const sent = {
      MessageBody: redrivenBody("a", { queue: "elsewhere" }),
      MessageAttributes: typedAttributes,
    };
    await peer.call("SendMessage", { QueueUrl: await peer.urlOf(queue), ...sent });
    await eventually(async () => {
      await peer.receive(queue, 1, 0, 0);
      assert.equal((await peer.size(dlq)).ready, 1);
    });

    await undoAndRedrive(
      sqsHarness(broker()).transport({ leaseMs: 60_000 }),
      dlq,
      queue,
      "maxReceiveCount",
    );
    const [redriven] = await peer.receive(queue);
    const { shard, blob, ...others } = redriven!.MessageAttributes!;
    assert.equal(shard?.DataType, "Number");
    assert.equal(shard?.StringValue, "7");
    assert.equal(blob?.DataType, "Binary");
    assert.equal(blob?.BinaryValue, "/wA=");
    assert.ok(
      !("bq-dead-letter-source" in others),
      `the redriven message has the attributes ${Object.keys(others)}`,
    );
  },
  { ignore },
);

test("sqs: an erasure has no gap for a dead-letter queue that does not exist", async () => {
  const queue = `q-${crypto.randomUUID()}`;
  await new Peer(broker().url).call("CreateQueue", { QueueName: queue });
  await assertNoGapWithoutDeadLetterQueue(sqsHarness(broker()).transport(), queue);
}, { ignore });
