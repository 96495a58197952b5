/**
 * Compares this library's publisher and worker on Kafka with plain kafkajs, each with its default
 * options. Runs both on loopback and through a proxy that adds network latency.
 *
 * @module
 */

import { startKafka } from "../../tests/fixtures/brokers/mod.ts";
import { freePort } from "../../tests/fixtures/brokers/port.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import {
  type Backlog,
  consumeBare,
  consumeOurs,
  filledTopic,
  type KafkaLoad,
  produceBare,
  produceOurs,
} from "./load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, MESSAGES] = roundsAndJobs(3, 20_000);

// A Kafka client connects to the address that the broker advertises. The broker therefore gets a
// second listener that advertises the proxy, so that a proxied client does not bypass it.
const listenerPort = await freePort();
const proxy = await atDistance(listenerPort);
const broker = await startKafka({ proxied: { port: listenerPort, proxyPort: proxy.port } });
const load: KafkaLoad = { port: broker.port, count: MESSAGES, batch: 100, partitions: 3 };
const produceLoad: KafkaLoad = { ...load, count: MESSAGES / 2 };
const emptyHandlers: Backlog = { ...load, topic: await filledTopic(load), handlerMs: 0 };
const slowHandlers: Backlog = { ...emptyHandlers, count: MESSAGES / 10, handlerMs: 5 };

console.log(`Kafka on ${platform}, ${ROUNDS} rounds of ${MESSAGES} messages: times as fast`);
report(
  "produce, 100 calls at a time / one kafkajs call of 100",
  await ratioInTurn(ROUNDS, () => produceOurs(produceLoad), () => produceBare(produceLoad)),
);
report(
  "worker, empty handlers / kafkajs eachMessage",
  await ratioInTurn(ROUNDS, () => consumeOurs(emptyHandlers), () => consumeBare(emptyHandlers)),
);
report(
  "worker, order by key, 50 handlers of 5 ms / kafkajs with 3",
  await ratioInTurn(
    ROUNDS,
    () => consumeOurs(slowHandlers, { order: "key" }),
    () => consumeBare({ ...slowHandlers, count: slowHandlers.count / 5 }),
  ),
);
// The `far` loads connect through the proxy.
const farProduce: KafkaLoad = { ...produceLoad, port: proxy.port };
report(
  `produce, 100 calls at a time, ${AWAY} / one kafkajs call of 100`,
  await ratioInTurn(ROUNDS, () => produceOurs(farProduce), () => produceBare(farProduce)),
);
const farConsume: Backlog = { ...emptyHandlers, port: proxy.port };
report(
  `worker, empty handlers / kafkajs eachMessage, ${AWAY}`,
  await ratioInTurn(ROUNDS, () => consumeOurs(farConsume), () => consumeBare(farConsume)),
);
// Compares our worker with and without latency. The 10 passed to `consumeOurs` is the concurrency.
const tenPartitions: Backlog = {
  ...slowHandlers,
  topic: await filledTopic({ ...slowHandlers, partitions: 10 }),
  count: slowHandlers.count * 3 / 4,
};
report(
  `worker, 10 handlers of 5 ms, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => consumeOurs({ ...tenPartitions, port: farConsume.port }, {}, 10),
    () => consumeOurs(tenPartitions, {}, 10),
  ),
);
await proxy.stop();
await broker.stop();
