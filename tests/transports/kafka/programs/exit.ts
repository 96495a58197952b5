/**
 * The child process of `exit_test.ts`, which shuts down while its broker does not respond.
 *
 * Usage: `exit.ts <client> <port> <queue> <when>`. It prints `ready` after it starts to connect if
 * `when` is `connecting`, and otherwise after it handles a message. It shuts down when it reads a
 * line from stdin.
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
// Each run uses a new group, because the process of an earlier run never left its group.
const bq = new BabelQueue(kafka({ ...clients[client]!(), groupId: crypto.randomUUID() }), {
  queue,
  shutdownTimeoutMs: 3_000,
  onEvent: () => {},
});
const handled = Promise.withResolvers<void>();
bq.handle("urn:babel:a:b", () => handled.resolve());
const stopRequested = new Promise<void>((resolve) => process.stdin.once("data", () => resolve()));
if (when === "connecting") {
  bq.connect().catch(() => {});
  console.log("ready");
  await stopRequested;
} else {
  const stopping = new AbortController();
  const running = bq.run({ signal: stopping.signal });
  running.catch(() => {});
  await bq.publish("urn:babel:a:b", {});
  await handled.promise;
  console.log("ready");
  await stopRequested;
  stopping.abort();
  await running;
}
await bq.close();
process.stdin.destroy();
