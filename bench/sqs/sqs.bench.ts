/**
 * Compares this library's worker against plain receive-and-delete loops on the AWS SDK, with the
 * SDK's default HTTP handler. A receive returns at most ten messages, so the baseline runs one loop
 * for every ten of the worker's handlers. The broker is ElasticMQ, an SQS emulator.
 *
 * Both sides poll for at most a second. Unlike the worker, an SDK loop waits for each delete before
 * it receives again. The worker prefetches at most ten messages, which hides the round trip only if
 * those ten take longer than a round trip to handle.
 *
 * @module
 */

import {
  DeleteMessageBatchCommand,
  type Message,
  ReceiveMessageCommand,
  SQSClient,
} from "@aws-sdk/client-sqs";
import { BabelQueue } from "@bq/core";
import { sqs } from "@bq/sqs";
import { startSqs } from "../../tests/fixtures/brokers/mod.ts";
import { CREDENTIALS, freshQueue, optionsFor } from "../../tests/transports/sqs/harness.ts";
import { Peer } from "../../tests/transports/sqs/peer.ts";
import { bareData } from "../support/bare_message.ts";
import { items } from "../support/broker_ours.ts";
import { BUSY_TITLE, worksBusily } from "../support/busy_work.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { countdown, perSecond, URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 1_500);

const broker = await startSqs();
const admin = new Peer(broker.url);
const proxy = await atDistance(broker.port);
const proxyUrl = Object.assign(new URL(broker.url), { port: proxy.port }).origin;
const producer = new BabelQueue(sqs(optionsFor(broker.url)));

/** A filled queue for a consumer to drain, and the countdown of its messages. */
interface Round {
  /** The endpoint that the consumer connects to: the broker itself, or the delaying proxy. */
  readonly url: string;
  readonly queue: string;
  readonly queueUrl: string;
  readonly concurrency: number;
  /** Counts one message as handled and deleted. */
  tick(): void;
  /** Resolves when every message has been counted. */
  readonly done: Promise<void>;
}

async function runOurWorker({ url, queue, concurrency, tick, done }: Round): Promise<void> {
  const bq = new BabelQueue(sqs(optionsFor(url)), {
    queue,
    onEvent: ({ type }) => type === "handled" && tick(),
  });
  void done.then(() => bq.close());
  await bq.handle(URN, () => {}).run({ concurrency });
}

async function runSdkLoops({ url, queueUrl: QueueUrl, concurrency, tick }: Round): Promise<void> {
  const client = new SQSClient({ endpoint: url, region: "us-east-1", credentials: CREDENTIALS });
  await Promise.all(Array.from({ length: concurrency / 10 }, async () => {
    for (;;) {
      const { Messages = [] } = await client.send(
        new ReceiveMessageCommand({
          QueueUrl,
          MaxNumberOfMessages: 10,
          WaitTimeSeconds: 1,
          MessageAttributeNames: ["All"],
          MessageSystemAttributeNames: ["ApproximateReceiveCount"],
        }),
      );
      if (Messages.length === 0) return;
      const Entries = Messages.map(parseBody).map(({ ReceiptHandle }, index) => ({
        Id: `${index}`,
        ReceiptHandle,
      }));
      await client.send(new DeleteMessageBatchCommand({ QueueUrl, Entries }));
      Entries.forEach(tick);
    }
  }));
  client.destroy();
}

/** Parses the body only to incur the cost that a real consumer has, and returns the message. */
function parseBody(message: Message): Message {
  bareData(message.Body!);
  return message;
}

/** Fills a new queue, and returns the messages per second at which `consume` drains it. */
async function measureRate(
  consume: (round: Round) => Promise<unknown>,
  concurrency: number,
  url: string,
): Promise<number> {
  const queue = freshQueue();
  await admin.create(queue);
  for (const batch of items(JOBS, 500)) {
    await producer.publishMany(batch.map((item) => ({ ...item, queue })));
  }
  const round = { url, queue, queueUrl: await admin.urlOf(queue), concurrency, ...countdown(JOBS) };
  const startMs = performance.now();
  const consumerStopped = consume(round);
  await Promise.race([round.done, consumerStopped]);
  const elapsedMs = performance.now() - startMs;
  await consumerStopped;
  return perSecond(JOBS, elapsedMs);
}

/** Returns the messages per second of a worker whose handlers sleep (see `busy_work.ts`). */
async function measureBusyRate(url: string): Promise<number> {
  const queue = freshQueue();
  await admin.create(queue);
  const bq = new BabelQueue(sqs(optionsFor(url)), { queue, onEvent() {} });
  return await worksBusily(bq, JOBS).finally(() => bq.close());
}

console.log(`SQS on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (const [url, titleSuffix] of [[broker.url, ""], [proxyUrl, `, ${AWAY}`]] as const) {
  for (const concurrency of [10, 50]) {
    const ratio = await ratioInTurn(
      ROUNDS,
      () => measureRate(runOurWorker, concurrency, url),
      () => measureRate(runSdkLoops, concurrency, url),
    );
    report(`worker, ${concurrency} handlers${titleSuffix} / SDK loops of ten`, ratio);
  }
}
report(
  `${BUSY_TITLE}, ${AWAY} / at no distance`,
  await ratioInTurn(ROUNDS, () => measureBusyRate(proxyUrl), () => measureBusyRate(broker.url)),
);
await producer.close();
await proxy.stop();
await broker.stop();
