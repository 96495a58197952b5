/**
 * Measures the worker on ElasticMQ beside bare SDK loops, one for every ten handlers, with the SDK's
 * own HTTP handler.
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
const peer = new Peer(broker.url);
const proxy = await atDistance(broker.port);
const distant = Object.assign(new URL(broker.url), { port: proxy.port }).origin;
const producer = new BabelQueue(sqs(optionsFor(broker.url)));

interface Work {
  readonly url: string;
  readonly queue: string;
  readonly queueUrl: string;
  readonly concurrency: number;
  /** Counts a message that is handled and deleted. */
  tick(): void;
  /** Resolves after the last message. */
  readonly done: Promise<void>;
}

async function ours({ url, queue, concurrency, tick, done }: Work): Promise<void> {
  const bq = new BabelQueue(sqs(optionsFor(url)), {
    queue,
    onEvent: ({ type }) => type === "handled" && tick(),
  });
  void done.then(() => bq.close());
  await bq.handle(URN, () => {}).run({ concurrency });
}

async function bare({ url, queueUrl: QueueUrl, concurrency, tick }: Work): Promise<void> {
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
      const Entries = Messages.map(handle).map(({ ReceiptHandle }, n) => ({
        Id: `${n}`,
        ReceiptHandle,
      }));
      await client.send(new DeleteMessageBatchCommand({ QueueUrl, Entries }));
      Entries.forEach(tick);
    }
  }));
  client.destroy();
}

function handle(message: Message): Message {
  bareData(message.Body!);
  return message;
}

/** Fills a queue and returns the messages a second that a consumer handles. */
async function rate(
  start: (work: Work) => Promise<unknown>,
  concurrency: number,
  url: string,
): Promise<number> {
  const queue = freshQueue();
  await peer.create(queue);
  for (const page of items(JOBS, 500)) {
    await producer.publishMany(page.map((item) => ({ ...item, queue })));
  }
  const work = { url, queue, queueUrl: await peer.urlOf(queue), concurrency, ...countdown(JOBS) };
  const startMs = performance.now();
  const running = start(work);
  await Promise.race([work.done, running]);
  const tookMs = performance.now() - startMs;
  await running;
  return perSecond(JOBS, tookMs);
}

async function busyRate(url: string): Promise<number> {
  const queue = freshQueue();
  await peer.create(queue);
  const bq = new BabelQueue(sqs(optionsFor(url)), { queue, onEvent() {} });
  return await worksBusily(bq, JOBS).finally(() => bq.close());
}

console.log(`SQS on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (const [url, where] of [[broker.url, ""], [distant, `, ${AWAY}`]] as const) {
  for (const concurrency of [10, 50]) {
    const value = await ratioInTurn(
      ROUNDS,
      () => rate(ours, concurrency, url),
      () => rate(bare, concurrency, url),
    );
    report(`worker, ${concurrency} handlers${where} / SDK loops of ten`, value);
  }
}
report(
  `${BUSY_TITLE}, ${AWAY} / at no distance`,
  await ratioInTurn(ROUNDS, () => busyRate(distant), () => busyRate(broker.url)),
);
await producer.close();
await proxy.stop();
await broker.stop();
