/**
 * Every operation on SQS.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../features/operations/beside_others.ts";
import { testOperations, undoAndRedrive } from "../../features/operations/on_broker.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { redrivenBody } from "../../features/operations/records.ts";
import { Peer } from "./peer.ts";
import { sqsHarness } from "./harness.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

testOperations("sqs", () => sqsHarness(broker()), ignore);
testBesideOthers("sqs", () => sqsHarness(broker()), { messages: 40, rounds: 6, ignore });
testBesideOthers("sqs, FIFO", () => sqsHarness(broker(), { fifo: true }), {
  messages: 20,
  rounds: 2,
  ignore,
});

test(
  "sqs: the source and the typed attributes of a dead letter outlast a look and an undo",
  async () => {
    const peer = new Peer(broker().url);
    const queue = `q-${crypto.randomUUID()}`;
    const dlq = `${queue}-moved`;
    await peer.call("CreateQueue", { QueueName: dlq });
    const asked = { QueueUrl: await peer.urlOf(dlq), AttributeNames: ["QueueArn"] };
    const { QueueArn } = (await peer.call("GetQueueAttributes", asked))["Attributes"] as {
      QueueArn: string;
    };
    const RedrivePolicy = JSON.stringify({ deadLetterTargetArn: QueueArn, maxReceiveCount: 1 });
    await peer.call("CreateQueue", { QueueName: queue, Attributes: { RedrivePolicy } });
    const typed = {
      shard: { DataType: "Number", StringValue: "7" },
      blob: { DataType: "Binary", BinaryValue: "/wA=" },
    };
    const sent = {
      MessageBody: redrivenBody("a", { queue: "elsewhere" }),
      MessageAttributes: typed,
    };
    await peer.call("SendMessage", { QueueUrl: await peer.urlOf(queue), ...sent });
    await eventually(async () => {
      await peer.receive(queue, 1, 0, 0);
      assert.equal((await peer.count(dlq))[0], 1);
    });
    await undoAndRedrive(
      sqsHarness(broker()).transport({ leaseMs: 60_000 }),
      dlq,
      queue,
      "maxReceiveCount",
    );
    const [back] = await peer.receive(queue);
    const { shard, blob, ...others } = back!.MessageAttributes!;
    assert.deepEqual([shard?.DataType, blob?.BinaryValue], ["Number", "/wA="]);
    assert.ok(!("bq-dead-letter-source" in others));
  },
  { ignore },
);
