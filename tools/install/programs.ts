/**
 * Generates the source of the test programs that the install checks run in a fresh project.
 *
 * `prefix` is the part of an import specifier before a broker's name: `@bq/` after an install from
 * tarballs or with a linked clone, and `@bq/core/` after an install from a git URL.
 *
 * @module
 */

import { jsrPackages } from "../shell.ts";

/** The lines that {@linkcode messageProgram} prints on success. */
export const HANDLED_OUTPUT: readonly string[] = ["memory", "redis"].map((name) =>
  `${name}: handled 1 [{"order_id":1042}]`
);

/** Returns a program that publishes and handles a message, with plugins, in memory and on Redis. */
export function messageProgram(prefix: string, redisUrl: string): string {
  return `
import { BabelQueue, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { otel } from "@bq/core/otel";
import { mapProvider, schema } from "@bq/core/schema";
import type { Transport } from "@bq/core/transport";
import { redis } from "${prefix}redis";

const transports: readonly Transport[] = [memory(), redis(${JSON.stringify(redisUrl)})];
for (const transport of transports) {
  const bq = new BabelQueue(transport, { queue: "orders-" + crypto.randomUUID() });
  const seen: unknown[] = [];
  const schemas = mapProvider({});
  bq.use(otel({ contract: "1.9" })).use(idempotent(new InMemoryStore())).use(schema(schemas)).use(
    gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }),
  );
  bq.handle("urn:babel:orders:created", (order) => void seen.push(order));
  await bq.publish("urn:babel:orders:created", { order_id: 1042 });
  const { handled }: { readonly handled: number } = await bq.consume({ waitMs: 0 });
  await bq.close();
  console.log(transport.name + ": handled " + handled + " " + JSON.stringify(seen));
}
`;
}

/** Returns a program that imports every entry point, except the NestJS module and `bq`'s program. */
export function entriesProgram(prefix: string): string {
  return jsrPackages().flatMap(({ config: { name }, folder, entries }) =>
    entries.map(([entry]) => (folder === "" ? name : name.replace("@bq/", prefix)) + entry.slice(1))
  ).filter((specifier) => !specifier.endsWith("/cli/bin")).map((specifier, index) =>
    `export * as entry${index} from "${specifier}";\n`
  ).join("");
}

/**
 * For each client library, source code that creates a transport using that client and pointing at
 * `address`. With a `ws://` URL, Pulsar uses the platform's `WebSocket` instead of a library.
 */
const TRANSPORT_BY_CLIENT: Readonly<Record<string, string>> = {
  "ioredis": `redis("redis://" + address)`,
  "amqplib": `rabbitmq("amqp://" + address)`,
  "kafkajs": `kafka("kafka://" + address)`,
  "@platformatic/kafka": `kafka({ client: platformaticClient({ bootstrapBrokers: [address] }) })`,
  "rhea": `artemis("artemis://" + address)`,
  "@azure/service-bus": `serviceBus("Endpoint=sb://" + address +
    ";SharedAccessKeyName=a;SharedAccessKey=b;UseDevelopmentEmulator=true")`,
  "@aws-sdk/client-sqs": `sqs({
    url: "sqs://us-east-1",
    endpoint: "http://" + address,
    credentials: { accessKeyId: "test", secretAccessKey: "test" },
  })`,
  "WebSocket": `pulsar("ws://" + address)`,
};

/** The client libraries that {@linkcode clientsProgram} tests. */
export const CLIENTS: readonly string[] = Object.keys(TRANSPORT_BY_CLIENT);

/**
 * Returns a program that checks that each client library loads. It publishes through the client to
 * a local server that never replies, and prints `<client>: speaks` as soon as that server receives
 * bytes. If the publish fails first, it prints the error.
 */
export function clientsProgram(prefix: string): string {
  return `
import { once } from "node:events";
import { createServer } from "node:net";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { artemis } from "${prefix}artemis";
import { serviceBus } from "${prefix}azure-service-bus";
import { kafka, platformaticClient } from "${prefix}kafka";
import { pulsar } from "${prefix}pulsar";
import { rabbitmq } from "${prefix}rabbitmq";
import { redis } from "${prefix}redis";
import { sqs } from "${prefix}sqs";

async function check(client, transportAt) {
  const { promise: spoken, resolve } = Promise.withResolvers();
  const server = createServer((socket) => socket.on("error", () => {}).once("data", resolve));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const bq = new BabelQueue(transportAt("127.0.0.1:" + server.address().port), { queue: "orders" });
  const failure = bq.publish("urn:babel:orders:created", {}).catch((error) => error.message);
  console.log(client + ": " + await Promise.race([spoken.then(() => "speaks"), failure]));
}

${
    CLIENTS.map((name) => `await check("${name}", (address) => ${TRANSPORT_BY_CLIENT[name]});`)
      .join("\n")
  }
process.exit(0);
`;
}
