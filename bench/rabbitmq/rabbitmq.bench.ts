/**
 * Compares this library's publisher and worker on RabbitMQ against amqplib with its default
 * settings plus `noDelay`: first on loopback, then through a proxy that adds latency. A row titled
 * "A / B" shows A's throughput divided by B's.
 *
 * amqplib prefetches without a limit. The worker's prefetch starts at the number of handlers and
 * doubles, and each round includes this ramp-up.
 *
 * @module
 */

import { startRabbitmq } from "../../tests/fixtures/brokers/mod.ts";
import { BUSY_TITLE } from "../support/busy_work.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { bareConsume, barePublish } from "./bare.ts";
import { ourBusyWorker, ourPublish, ourWorker } from "./ours.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 5_000);
const IN_FLIGHT = 100;
const HANDLERS = 50;

const broker = await startRabbitmq();

console.log(`RabbitMQ on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (
  const [title, runOurs, runAmqplib] of [
    [`publish, ${IN_FLIGHT} unconfirmed`, ourPublish(IN_FLIGHT), barePublish(IN_FLIGHT)],
    [`worker, ${HANDLERS} handlers`, ourWorker({ concurrency: HANDLERS }), bareConsume],
    ["worker, 1 handler", ourWorker({}), bareConsume],
    ["worker, 1 handler, prefetch 1,000", ourWorker({ prefetch: 1_000 }), bareConsume],
  ] as const
) {
  const { url } = broker;
  report(
    `${title} / amqplib`,
    await ratioInTurn(ROUNDS, () => runOurs(url, JOBS), () => runAmqplib(url, JOBS)),
  );
}

const proxy = await atDistance(broker.port);
const proxyUrl = Object.assign(new URL(broker.url), { port: proxy.port }).href;
report(
  `publish, ${IN_FLIGHT} unconfirmed, ${AWAY} / amqplib`,
  await ratioInTurn(
    ROUNDS,
    () => ourPublish(IN_FLIGHT)(proxyUrl, JOBS),
    () => barePublish(IN_FLIGHT)(proxyUrl, JOBS),
  ),
);
for (const concurrency of [1, 10, HANDLERS]) {
  const runOurs = (): Promise<number> => ourWorker({ concurrency })(proxyUrl, JOBS);
  report(
    `worker, ${concurrency} handler${concurrency > 1 ? "s" : ""}, ${AWAY} / amqplib`,
    await ratioInTurn(ROUNDS, runOurs, () => bareConsume(proxyUrl, JOBS)),
  );
}
report(
  `${BUSY_TITLE}, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => ourBusyWorker(proxyUrl, JOBS),
    () => ourBusyWorker(broker.url, JOBS),
  ),
);
await proxy.stop();
await broker.stop();
