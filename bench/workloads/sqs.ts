/**
 * The SQS entry of `workloads.bench.ts`: this library's worker against plain loops on the AWS SDK.
 * The broker is ElasticMQ, an SQS emulator.
 *
 * On SQS, a requeue counts as a delivery, and each request costs money. The worker therefore
 * prefetches at most ten messages, and requests more only after they have started.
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
import { type Contest, fillQueue, limitConcurrency, runOurWorker } from "./contest.ts";

/** Receives, handles and deletes up to ten messages at a time, until a receive returns none. */
async function receiveLoop(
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
    const Entries = await Promise.all(Messages.map(async ({ Body, ReceiptHandle }, index) => {
      bareData(Body!);
      await handle();
      return { Id: String(index), ReceiptHandle };
    }));
    await client.send(new DeleteMessageBatchCommand({ QueueUrl, Entries }));
  }
}

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(): Promise<Contest> {
  const broker = await startSqs();
  const sqsAdmin = new Peer(broker.url);
  const proxy = await atDistance(broker.port);
  const endpoint = Object.assign(new URL(broker.url), { port: proxy.port }).origin;
  const createBacklog = async (count: number): Promise<string> => {
    const queue = freshQueue();
    for (const name of [queue, `${queue}-dlq`]) await sqsAdmin.create(name);
    return await fillQueue(sqs(optionsFor(broker.url)), count, queue);
  };
  return {
    maxCount: 3_000,
    async ours(round) {
      await runOurWorker(sqs(optionsFor(endpoint)), await createBacklog(round.count), round);
    },
    async usual(round) {
      const queueUrl = await sqsAdmin.urlOf(await createBacklog(round.count));
      const client = new SQSClient({ endpoint, region: "us-east-1", credentials: CREDENTIALS });
      const handle = limitConcurrency(round);
      // Run one loop for every ten handlers, plus a spare. The spare's messages keep the handlers
      // busy while another loop waits for the broker.
      const length = Math.ceil(round.handlers / 10) + 1;
      await Promise.all(Array.from({ length }, () => receiveLoop(client, queueUrl, handle)));
      client.destroy();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
