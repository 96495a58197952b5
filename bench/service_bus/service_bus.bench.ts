/**
 * Measures publishing and the worker on the Service Bus test peer beside the Azure SDK with its own defaults.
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
const WINDOW = 100;
const HANDLERS = 50;
const CLOSE_TIMEOUT_MS = 500;

type BareLoop = (client: ServiceBusClient, queue: string) => Promise<number>;

function message(): ServiceBusMessage {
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

const bareSends: BareLoop = async (client, queue) => {
  const sender = client.createSender(queue);
  await sender.createMessageBatch();
  const send = (): Promise<void> => sender.sendMessages(Array.from({ length: WINDOW }, message));
  return perSecond(JOBS, await inFlight(JOBS / WINDOW, 1, send));
};

const bareWorks: BareLoop = async (client, queue) => {
  await bareSends(client, queue);
  const { done, tick } = countdown(JOBS);
  const start = performance.now();
  client.createReceiver(queue, { skipParsingBodyAsJson: true })
    .subscribe({
      processMessage({ body }) {
        bareData(body.toString());
        return Promise.resolve(tick());
      },
      processError: ({ error }) => Promise.reject(error),
    }, { maxConcurrentCalls: HANDLERS });
  await done;
  return perSecond(JOBS, performance.now() - start);
};

const peer = await startPeer();

const proxy = await atDistance(peer.port);
const distant = peer.url.replace(`:${peer.port}`, `:${proxy.port}`);

async function onOurs(url: string, use: (bq: BabelQueue) => Promise<number>): Promise<number> {
  const fixture = await new Fixture(peer.url).create();
  const bq = new BabelQueue(fixture.make({ url }), {
    queue: fixture.queue,
    concurrency: HANDLERS,
    deadLetter: true,
  });
  return await use(bq).finally(() => bq.close());
}

async function line(
  name: string,
  ours: (bq: BabelQueue) => Promise<number>,
  bare: BareLoop,
  url: string = peer.url,
): Promise<void> {
  const value = await ratioInTurn(ROUNDS, () => onOurs(url, ours), async () => {
    const { queue } = await new Fixture(peer.url).create();
    const client = new ServiceBusClient(url);
    // The bare client gets the same TCP option as ours, so that the ratio shows the cost of the library.
    await connect(client as unknown as SdkClient, new AbortController().signal, () => {});
    // Through the proxy, the close of the SDK can wait long for its answer.
    const close = (): Promise<void> =>
      Promise.race([client.close().catch(() => {}), delay(CLOSE_TIMEOUT_MS)]);
    return await bare(client, queue).finally(close);
  });
  report(`${name} / Azure SDK`, value);
}

console.log(`Service Bus on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
await line(
  `publishMany of ${WINDOW}`,
  (bq) => publishesMany(bq, JOBS, WINDOW),
  bareSends,
);
await line(`worker, ${HANDLERS} handlers`, (bq) => works(bq, JOBS), bareWorks);
await line(`worker, ${HANDLERS} handlers, ${AWAY}`, (bq) => works(bq, JOBS), bareWorks, distant);
const busy = (url: string) => (): Promise<number> => onOurs(url, (bq) => worksBusily(bq, JOBS));
report(
  `${BUSY_TITLE}, ${AWAY} / at no distance`,
  await ratioInTurn(ROUNDS, busy(distant), busy(peer.url)),
);

await proxy.stop();
await peer.stop();
// Such a close would keep the process alive.
process.exit(0);
