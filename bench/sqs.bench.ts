/**
 * Measures the worker on ElasticMQ beside a bare SDK loop and beside `sqs-consumer`. Both use the SDK's own
 * HTTP handler and one loop for every ten handlers. Only the ratios have a meaning.
 *
 * Run it with `deno run -A`, `bun` or `node`. `BQ_BENCH_ROUNDS` (3) sets the rounds and `BQ_BENCH_JOBS`
 * (1,500) the messages of a round.
 *
 * @module
 */

import process from "node:process";
import {
  DeleteMessageBatchCommand,
  type Message,
  ReceiveMessageCommand,
  SQSClient,
} from "@aws-sdk/client-sqs";
import { BabelQueue } from "@bq/core";
import { sqs } from "@bq/sqs";
import { Consumer } from "sqs-consumer";
import { startSqs } from "../tests/fixtures/brokers/mod.ts";
import { CREDENTIALS, freshQueue, optionsFor } from "../tests/transports/sqs/harness.ts";
import { Peer } from "../tests/transports/sqs/peer.ts";
import { bareData } from "./bare_message.ts";
import { items } from "./broker_ours.ts";
import { countdown, median, perSecond, URN } from "./load.ts";
import { report } from "./measure.ts";

const ROUNDS = Number(process.env["BQ_BENCH_ROUNDS"] ?? 3);
const JOBS = Number(process.env["BQ_BENCH_JOBS"] ?? 1_500);

const broker = await startSqs();
const peer = new Peer(broker.url);
const client = new SQSClient({
  endpoint: broker.url,
  region: "us-east-1",
  credentials: CREDENTIALS,
});
const producer = new BabelQueue(sqs(optionsFor(broker.url)));

interface Work {
  readonly queue: string;
  readonly queueUrl: string;
  readonly concurrency: number;
  /** Counts a message that is handled and deleted. */
  tick(): void;
  /** Resolves after the last message. */
  readonly done: Promise<void>;
}

async function ours({ queue, concurrency, tick, done }: Work): Promise<void> {
  const bq = new BabelQueue(sqs(optionsFor(broker.url)), {
    queue,
    onEvent: ({ type }) => type === "handled" && tick(),
  });
  void done.then(() => bq.close());
  await bq.handle(URN, () => {}).run({ concurrency });
}

function bare({ queueUrl: QueueUrl, concurrency, tick }: Work): Promise<unknown> {
  return Promise.all(Array.from({ length: concurrency / 10 }, async () => {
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
}

function handle(message: Message): Message {
  bareData(message.Body!);
  return message;
}

function sqsConsumer({ queueUrl, concurrency, tick, done }: Work): void {
  for (let loop = 0; loop < concurrency / 10; loop++) {
    const consumer = Consumer.create({
      sqs: client,
      queueUrl,
      batchSize: 10,
      waitTimeSeconds: 1,
      messageAttributeNames: ["All"],
      messageSystemAttributeNames: ["ApproximateReceiveCount"],
      handleMessage: (message) => Promise.resolve(handle(message)),
    });
    consumer.on("message_processed", tick).start();
    void done.then(() => consumer.stop());
  }
}

/** Fills a queue and returns the messages a second that a consumer handles. */
async function rate(start: (work: Work) => unknown, concurrency: number): Promise<number> {
  const queue = freshQueue();
  await peer.create(queue);
  for (const page of items(JOBS, 500)) {
    await producer.publishMany(page.map((item) => ({ ...item, queue })));
  }
  const work = { queue, queueUrl: await peer.urlOf(queue), concurrency, ...countdown(JOBS) };
  const startMs = performance.now();
  start(work);
  await work.done;
  return perSecond(JOBS, performance.now() - startMs);
}

// The first round warms up the server and the compilers.
for (const consumer of [sqsConsumer, bare, ours]) await rate(consumer, 100);
for (const concurrency of [10, 100]) {
  const rounds: (readonly [ours: number, bare: number, library: number])[] = [];
  while (rounds.length < ROUNDS) {
    rounds.push([
      await rate(ours, concurrency),
      await rate(bare, concurrency),
      await rate(sqsConsumer, concurrency),
    ]);
    console.log(`messages a second (ours, bare, sqs-consumer): ${rounds.at(-1)!.map(Math.round)}`);
  }
  const name = `worker, ${concurrency} handlers`;
  report(`${name} / bare SDK loop`, "", median(rounds.map(([own, base]) => own / base)), 0.8);
  report(`${name} / sqs-consumer`, "", median(rounds.map(([own, , base]) => own / base)), 1.3);
}

await broker.stop();
process.exit(0);
