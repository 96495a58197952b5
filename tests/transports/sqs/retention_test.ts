/**
 * Tests that `diagnose()` (`transports/sqs/admin/diagnose.ts`) warns about the settings with which
 * SQS loses confirmed messages. The test first shows the loss, and then checks the warning.
 * Also tests the retention that `createQueues` sets.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import {
  CreateQueueCommand,
  GetQueueAttributesCommand,
  GetQueueUrlCommand,
  ReceiveMessageCommand,
} from "@aws-sdk/client-sqs";
import { sqs } from "@bq/sqs";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { publishConfirmed, waitForFault, withTransports } from "../findings.ts";
import { bareClient, freshQueue, optionsFor } from "./harness.ts";

// ElasticMQ does not implement the retention period.
const ignore = await absentSqs({ kind: "moto" });
const broker = brokerOfFile(ignore, () => startSqs({ kind: "moto" }));

test(
  "diagnose() warns when a short retention period deletes messages from a queue, its dead-letter queue and its redrive target",
  withTransports(async (open) => {
    const client = bareClient(broker().url);
    const create = async (QueueName: string, more: object = {}): Promise<string | undefined> => {
      const Attributes = { MessageRetentionPeriod: "1", ...more };
      return (await client.send(new CreateQueueCommand({ QueueName, Attributes }))).QueueUrl;
    };
    try {
      const transport = await open(sqs(optionsFor(broker().url)));
      const queue = freshQueue();
      const target = freshQueue();
      const dead = transport.policy.deadLetterQueue(queue);
      const urls = new Map([[dead, await create(dead)], [target, await create(target)]]);
      const account = urls.get(target)!.split("/").at(-2);
      const region = await client.config.region();
      const deadLetterTargetArn = `arn:aws:sqs:${region}:${account}:${target}`;
      const RedrivePolicy = JSON.stringify({ deadLetterTargetArn, maxReceiveCount: 1_000 });
      urls.set(queue, await create(queue, { RedrivePolicy }));

      // Each queue loses a confirmed message, although nothing deletes or hides it.
      for (const [name, QueueUrl] of urls) {
        await publishConfirmed(transport, name, 1);
        await eventually(async () => {
          const peek = new ReceiveMessageCommand({
            QueueUrl,
            VisibilityTimeout: 0,
            WaitTimeSeconds: 0,
          });
          const messages = (await client.send(peek)).Messages ?? [];
          assert.deepEqual(messages, [], `'${name}' still has its message`);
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

const DEAD_LETTER_QUEUES = [
  { what: "gives a new dead-letter queue 14 days", existing: undefined, expected: "1209600" },
  { what: "leaves an existing dead-letter queue unchanged", existing: "86400", expected: "86400" },
];

for (const { what, existing, expected } of DEAD_LETTER_QUEUES) {
  test(
    `createQueues() ${what}, even if the queue's name has 80 characters`,
    withTransports(async (open) => {
      const client = bareClient(broker().url);
      try {
        const transport = sqs(optionsFor(broker().url));
        await open(transport);
        const queue = freshQueue().padEnd(80, "x");
        const QueueName = transport.policy.deadLetterQueue(queue);
        if (existing !== undefined) {
          const Attributes = { MessageRetentionPeriod: existing };
          await client.send(new CreateQueueCommand({ QueueName, Attributes }));
        }

        await transport.createQueues([queue]);

        const { QueueUrl } = await client.send(new GetQueueUrlCommand({ QueueName }));
        const { Attributes } = await client.send(
          new GetQueueAttributesCommand({ QueueUrl, AttributeNames: ["MessageRetentionPeriod"] }),
        );
        assert.equal(Attributes?.MessageRetentionPeriod, expected);
      } finally {
        client.destroy();
      }
    }),
    { ignore },
  );
}
