/**
 * Compares this library's publisher and worker on Kafka with plain kafkajs, each with its default
 * options. Runs both on loopback and through a proxy that adds network latency.
 *
 * The topic has three partitions and 1,000 keys, so three handlers run unless the row says
 * otherwise. `data` is nearly empty. Publishing compares 100 concurrent calls with one kafkajs call
 * of 100 messages.
 *
 * - Both sides use their default commit strategy. kafkajs reads all partitions concurrently, with
 *   `maxWaitTimeInMs: 500`. It handles only one message per partition at a time, so the "order by
 *   key" row compares 50 handlers with three.
 * - With empty handlers, the worker's extra time goes to validation, the context, a timeout and
 *   settlement for each record. The clock starts at the first handler, when the first fetch is
 *   already decoded, so these rows need a backlog of many fetches.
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
  createFilledTopic,
  type KafkaLoad,
  produceBare,
  produceOurs,
} from "./load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, MESSAGE_COUNT] = roundsAndJobs(3, 150_000);

// A Kafka client connects to the address that the broker advertises. The broker therefore gets a
// second listener that advertises the proxy, so that a proxied client does not bypass it.
const listenerPort = await freePort();
const proxy = await atDistance(listenerPort);
const broker = await startKafka({ proxied: { port: listenerPort, proxyPort: proxy.port } });
const baseLoad: KafkaLoad = { port: broker.port, count: MESSAGE_COUNT, batch: 100, partitions: 3 };
const produceLoad: KafkaLoad = { ...baseLoad, count: Math.ceil(MESSAGE_COUNT / 15) };
const emptyHandlers: Backlog = {
  ...baseLoad,
  topic: await createFilledTopic(baseLoad),
  handlerMs: 0,
};
const slowHandlers: Backlog = {
  ...emptyHandlers,
  count: Math.ceil(MESSAGE_COUNT / 75),
  handlerMs: 5,
};

console.log(`Kafka on ${platform}, ${ROUNDS} rounds of ${MESSAGE_COUNT} messages: times as fast`);
report(
  "produce, 100 calls at a time / one kafkajs call of 100",
  await ratioInTurn(ROUNDS, () => produceOurs(produceLoad), () => produceBare(produceLoad)),
);
report(
  "worker, empty handlers / kafkajs eachMessage",
  await ratioInTurn(ROUNDS, () => consumeOurs(emptyHandlers), () => consumeBare(emptyHandlers)),
);
// kafkajs runs only one handler per partition, so it is timed on fewer messages.
report(
  "worker, order by key, 50 handlers of 5 ms / kafkajs with 3",
  await ratioInTurn(
    ROUNDS,
    () => consumeOurs(slowHandlers, { order: "key" }),
    () => consumeBare({ ...slowHandlers, count: Math.ceil(slowHandlers.count / 5) }),
  ),
);
const proxiedProduce: KafkaLoad = { ...produceLoad, port: proxy.port };
report(
  `produce, 100 calls at a time, ${AWAY} / one kafkajs call of 100`,
  await ratioInTurn(ROUNDS, () => produceOurs(proxiedProduce), () => produceBare(proxiedProduce)),
);
const proxiedConsume: Backlog = { ...emptyHandlers, port: proxy.port };
report(
  `worker, empty handlers / kafkajs eachMessage, ${AWAY}`,
  await ratioInTurn(ROUNDS, () => consumeOurs(proxiedConsume), () => consumeBare(proxiedConsume)),
);
const compressed: Backlog = {
  ...proxiedConsume,
  topic: await createFilledTopic({ ...baseLoad, gzip: true }),
};
report(
  `worker, empty handlers, gzip / kafkajs eachMessage, ${AWAY}`,
  await ratioInTurn(ROUNDS, () => consumeOurs(compressed), () => consumeBare(compressed)),
);
// Compares our worker with and without latency. The 10 passed to `consumeOurs` is the concurrency.
const tenPartitionLoad: Backlog = {
  ...slowHandlers,
  topic: await createFilledTopic({ ...slowHandlers, partitions: 10 }),
  count: Math.ceil(slowHandlers.count * 3 / 4),
};
report(
  `worker, 10 handlers of 5 ms, ${AWAY} / at no distance`,
  await ratioInTurn(
    ROUNDS,
    () => consumeOurs({ ...tenPartitionLoad, port: proxiedConsume.port }, {}, 10),
    () => consumeOurs(tenPartitionLoad, {}, 10),
  ),
);
await proxy.stop();
await broker.stop();
