/**
 * ElasticMQ in the place of SQS, beside loops on the AWS SDK that receive, handle and delete ten messages at a time.
 *
 * @module
 */

import { DeleteMessageBatchCommand, ReceiveMessageCommand, SQSClient } from "@aws-sdk/client-sqs";
import { sqs } from "@bq/sqs";
import { startSqs } from "../../tests/fixtures/brokers/mod.ts";
import { CREDENTIALS, freshQueue, optionsFor } from "../../tests/transports/sqs/harness.ts";
import { Peer } from "../../tests/transports/sqs/peer.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, filled, limited, workOff } from "./contest.ts";

/** Ends with the queue. */
async function loop(
  client: SQSClient,
  QueueUrl: string,
  handle: () => Promise<void>,
): Promise<void> {
  for (;;) {
    const { Messages = [] } = await client.send(
      new ReceiveMessageCommand({
        QueueUrl,
        MaxNumberOfMessages: 10,
        MessageAttributeNames: ["All"],
        MessageSystemAttributeNames: ["ApproximateReceiveCount"],
      }),
    );
    if (Messages.length === 0) return;
    const Entries = await Promise.all(Messages.map(async ({ Body, ReceiptHandle }, n) => {
      bareData(Body!);
      await handle();
      return { Id: String(n), ReceiptHandle };
    }));
    await client.send(new DeleteMessageBatchCommand({ QueueUrl, Entries }));
  }
}

/** Starts the broker. */
export async function start(): Promise<Contest> {
  const broker = await startSqs();
  const peer = new Peer(broker.url);
  const proxy = await atDistance(broker.port);
  const endpoint = Object.assign(new URL(broker.url), { port: proxy.port }).origin;
  const queueOf = async (count: number): Promise<string> => {
    const queue = freshQueue();
    for (const name of [queue, `${queue}-dlq`]) await peer.create(name);
    return await filled(sqs(optionsFor(broker.url)), count, queue);
  };
  return {
    maxCount: 3_000,
    async ours(round) {
      await workOff(sqs(optionsFor(endpoint)), await queueOf(round.count), round);
    },
    async usual(round) {
      const queueUrl = await peer.urlOf(await queueOf(round.count));
      const client = new SQSClient({ endpoint, region: "us-east-1", credentials: CREDENTIALS });
      const handle = limited(round);
      // One loop for ten handlers, and one more, whose messages are handled while another waits for the broker.
      const length = Math.ceil(round.handlers / 10) + 1;
      await Promise.all(Array.from({ length }, () => loop(client, queueUrl, handle)));
      client.destroy();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
