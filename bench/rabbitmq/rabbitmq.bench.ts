/**
 * Measures publishing and the worker on RabbitMQ beside amqplib with its own defaults.
 *
 * @module
 */

import { startRabbitmq } from "../../tests/fixtures/brokers/mod.ts";
import { BUSY_TITLE } from "../support/busy_work.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { bareConsume, barePublish } from "./bare.ts";
import { busyWork, publish, work } from "./ours.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(3, 5_000);
const WINDOW = 100;
const HANDLERS = 50;

const broker = await startRabbitmq();

console.log(`RabbitMQ on ${platform}, ${ROUNDS} rounds of ${JOBS} messages: times as fast`);
for (
  const [title, own, bare] of [
    [`publish, ${WINDOW} unconfirmed`, publish(WINDOW), barePublish(WINDOW)],
    [`worker, ${HANDLERS} handlers`, work({ concurrency: HANDLERS }), bareConsume],
    ["worker, 1 handler", work({}), bareConsume],
    ["worker, 1 handler, prefetch 1,000", work({ prefetch: 1_000 }), bareConsume],
  ] as const
) {
  const { url } = broker;
  report(
    `${title} / amqplib`,
    await ratioInTurn(ROUNDS, () => own(url, JOBS), () => bare(url, JOBS)),
  );
}

const proxy = await atDistance(broker.port);
const distant = Object.assign(new URL(broker.url), { port: proxy.port }).href;
report(
  `publish, ${WINDOW} unconfirmed, ${AWAY} / amqplib`,
  await ratioInTurn(
    ROUNDS,
    () => publish(WINDOW)(distant, JOBS),
    () => barePublish(WINDOW)(distant, JOBS),
  ),
);
for (const concurrency of [1, 10, HANDLERS]) {
  const own = (): Promise<number> => work({ concurrency })(distant, JOBS);
  report(
    `worker, ${concurrency} handler${concurrency > 1 ? "s" : ""}, ${AWAY} / amqplib`,
    await ratioInTurn(ROUNDS, own, () => bareConsume(distant, JOBS)),
  );
}
report(
  `${BUSY_TITLE}, ${AWAY} / at no distance`,
  await ratioInTurn(ROUNDS, () => busyWork(distant, JOBS), () => busyWork(broker.url, JOBS)),
);
await proxy.stop();
await broker.stop();
