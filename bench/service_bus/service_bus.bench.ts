/**
 * Compares this library's publisher and worker against the Azure SDK with its default settings.
 * Both run against the emulator of Service Bus that this project's tests use.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import process from "node:process";
import { setTimeout as delay } from "node:timers/promises";
import { ServiceBusClient, type ServiceBusMessage } from "@azure/service-bus";
import { BabelQueue } from "@bq/core";
import { Fixture } from "../../tests/transports/azure-service-bus/fixture.ts";
import { startPeer } from "../../tests/transports/azure-service-bus/peer/mod.ts";
import type { SdkClient } from "../../transports/azure-service-bus/client.ts";
import { connect } from "../../transports/azure-service-bus/internals.ts";
import { bareData, bareMessage } from "../support/bare_message.ts";
import { publishesMany, works } from "../support/broker_ours.ts";
import { BUSY_TITLE, worksBusily } from "../support/busy_work.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { countdown, dataOf, inFlight, perSecond, URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 2_000);
const BATCH_SIZE = 100;
const HANDLERS = 50;
const CLOSE_TIMEOUT_MS = 500;

/** A baseline that uses only the Azure SDK. It returns messages per second. */
type SdkBaseline = (client: ServiceBusClient, queue: string) => Promise<number>;

function newMessage(): ServiceBusMessage {
  const { id, traceId, createdAtMs, text } = bareMessage(URN, dataOf(0));
  return {
    body: Buffer.from(text),
    messageId: id,
    correlationId: traceId,
    subject: URN,
    contentType: "application/json",
    applicationProperties: {
      "bq-schema-version": 1,
      "bq-source-lang": "node",
      "bq-created-at": createdAtMs,
    },
  };
}

const publishWithSdk: SdkBaseline = async (client, queue) => {
  const sender = client.createSender(queue);
  // Creating a batch opens the sender's link before the clock starts.
  await sender.createMessageBatch();
  const sendBatch = (): Promise<void> =>
    sender.sendMessages(Array.from({ length: BATCH_SIZE }, newMessage));
  const batchCount = Math.ceil(JOBS / BATCH_SIZE);
  return perSecond(batchCount * BATCH_SIZE, await inFlight(batchCount, 1, sendBatch));
};

const consumeWithSdk: SdkBaseline = async (client, queue) => {
  await publishWithSdk(client, queue);
  const { done, tick } = countdown(JOBS);
  const startMs = performance.now();
  client.createReceiver(queue, { skipParsingBodyAsJson: true })
    .subscribe({
      processMessage({ body }) {
        bareData(body.toString());
        return Promise.resolve(tick());
      },
      processError: ({ error }) => Promise.reject(error),
    }, { maxConcurrentCalls: HANDLERS });
  await done;
  return perSecond(JOBS, performance.now() - startMs);
};

const emulator = await startPeer();
const proxy = await atDistance(emulator.port);
const proxyUrl = emulator.url.replace(`:${emulator.port}`, `:${proxy.port}`);

/** Runs `use` with a client of this library on a new queue, and then closes the client. */
async function withClient(url: string, use: (bq: BabelQueue) => Promise<number>): Promise<number> {
  const fixture = await new Fixture(emulator.url).create();
  const bq = new BabelQueue(fixture.make({ url }), {
    queue: fixture.queue,
    concurrency: HANDLERS,
    deadLetter: true,
  });
  return await use(bq).finally(() => bq.close());
}

/** Measures this library and the SDK in alternating rounds, and prints the ratio as one row. */
async function compare(
  title: string,
  measureOurs: (bq: BabelQueue) => Promise<number>,
  measureSdk: SdkBaseline,
  url: string = emulator.url,
): Promise<void> {
  const ratio = await ratioInTurn(ROUNDS, () => withClient(url, measureOurs), async () => {
    const { queue } = await new Fixture(emulator.url).create();
    const client = new ServiceBusClient(url);
    // This library's `connect` disables Nagle's algorithm on the SDK's socket. Give the baseline
    // the same advantage, so that this TCP option does not skew the ratio.
    await connect(client as unknown as SdkClient, new AbortController().signal, () => {});
    // Through the proxy, the SDK's `close` can wait a long time for a reply.
    const close = (): Promise<void> =>
      Promise.race([client.close().catch(() => {}), delay(CLOSE_TIMEOUT_MS)]);
    return await measureSdk(client, queue).finally(close);
  });
  report(`${title} / Azure SDK`, ratio);
}

console.log(`Service Bus on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
await compare(
  `publishMany of ${BATCH_SIZE}`,
  (bq) => publishesMany(bq, JOBS, BATCH_SIZE),
  publishWithSdk,
);
await compare(`worker, ${HANDLERS} handlers`, (bq) => works(bq, JOBS), consumeWithSdk);
await compare(
  `worker, ${HANDLERS} handlers, ${AWAY}`,
  (bq) => works(bq, JOBS),
  consumeWithSdk,
  proxyUrl,
);
const sleepingWorker = (url: string) => (): Promise<number> =>
  withClient(url, (bq) => worksBusily(bq, JOBS));
report(
  `${BUSY_TITLE}, ${AWAY} / at no distance`,
  await ratioInTurn(ROUNDS, sleepingWorker(proxyUrl), sleepingWorker(emulator.url)),
);

await proxy.stop();
await emulator.stop();
// An SDK `close` that is still waiting for its reply would keep the process alive.
process.exit(0);
