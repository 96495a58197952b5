/**
 * A worker that stops while its broker does not answer: `exit.ts <client> <port> <queue> <when>`. It
 * writes `ready`, and ends when a line comes.
 *
 * @module
 */

import process from "node:process";
import kafkajs from "kafkajs";
import { BabelQueue } from "@bq/core";
import { kafka, type KafkaOptions, platformaticClient } from "@bq/kafka";

const [client = "", port = "", queue = "", when = ""] = process.argv.slice(2);
const broker = `127.0.0.1:${port}`;
const clients: Readonly<Record<string, () => KafkaOptions>> = {
  "own": () => ({ url: `kafka://${broker}` }),
  "given": () => ({ client: new kafkajs.Kafka({ brokers: [broker], logLevel: 0 }) }),
  "platformatic": () => ({ client: platformaticClient({ bootstrapBrokers: [broker] }) }),
};
// A group of its own: what ended before never left.
const bq = new BabelQueue(kafka({ ...clients[client]!(), groupId: crypto.randomUUID() }), {
  queue,
  shutdownTimeoutMs: 3_000,
  onEvent: () => {},
});
const handled = Promise.withResolvers<void>();
bq.handle("urn:babel:a:b", () => handled.resolve());
const line = new Promise<void>((resolve) => process.stdin.once("data", () => resolve()));
if (when === "connecting") {
  bq.connect().catch(() => {});
  console.log("ready");
  await line;
} else {
  const stopping = new AbortController();
  const running = bq.run({ signal: stopping.signal });
  running.catch(() => {});
  await bq.publish("urn:babel:a:b", {});
  await handled.promise;
  console.log("ready");
  await line;
  stopping.abort();
  await running;
}
await bq.close();
process.stdin.destroy();
