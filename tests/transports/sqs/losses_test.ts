/**
 * Each setting with which SQS loses confirmed messages: the loss, and the finding of `diagnose`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { CreateQueueCommand, ReceiveMessageCommand } from "@aws-sdk/client-sqs";
import { sqs } from "@bq/sqs";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { publishConfirmed, waitForFault, withTransports } from "../findings.ts";
import { bareClient, freshQueue, optionsFor } from "./harness.ts";

// ElasticMQ has no retention.
const ignore = await absentSqs({ kind: "moto" });
const broker = brokerOfFile(ignore, () => startSqs({ kind: "moto" }));

test(
  "the retention deletes messages of a queue, of its dead letters, and of its redrive target",
  withTransports(async (open) => {
    const client = bareClient(broker().url);
    const create = async (QueueName: string, more: object = {}): Promise<string | undefined> => {
      const Attributes = { MessageRetentionPeriod: "1", ...more };
      return (await client.send(new CreateQueueCommand({ QueueName, Attributes }))).QueueUrl;
    };
    try {
      const transport = await open(sqs(optionsFor(broker().url)));
      const [queue, target] = [freshQueue(), freshQueue()];
      const dead = transport.policy.deadLetterQueue(queue);
      const urls = new Map([[dead, await create(dead)], [target, await create(target)]]);
      const account = urls.get(target)!.split("/").at(-2);
      const deadLetterTargetArn = `arn:aws:sqs:${await client.config
        .region()}:${account}:${target}`;
      const RedrivePolicy = JSON.stringify({ deadLetterTargetArn, maxReceiveCount: 1_000 });
      urls.set(queue, await create(queue, { RedrivePolicy }));
      for (const [name, QueueUrl] of urls) {
        await publishConfirmed(transport, name, 1);
        await eventually(async () => {
          const look = new ReceiveMessageCommand({
            QueueUrl,
            VisibilityTimeout: 0,
            WaitTimeSeconds: 0,
          });
          assert.deepEqual((await client.send(look)).Messages ?? [], []);
        });
      }
      await waitForFault(transport, queue, /^warning retention: .*deletes messages after 1 s/m);
      await waitForFault(transport, queue, /^warning deadLetterQueue: .*dead letters after 1 s/m);
      await waitForFault(transport, queue, /^warning redriveTarget: .*dead letters after 1 s/m);
    } finally {
      client.destroy();
    }
  }),
  { ignore },
);
