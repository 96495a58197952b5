/**
 * Tests Redis over TLS, and the errors for wrong TLS settings (`transports/redis/connecting/`).
 *
 * The server accepts plain connections on `broker().port`, and TLS on that port plus `TLS_OFFSET`.
 * A _front_ is a proxy between the client and the server.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { type AddressInfo, connect, createServer } from "node:net";
import { createSecureContext, createServer as createTlsServer } from "node:tls";
import { BabelQueue } from "@bq/core";
import { redis, type RedisOptions } from "@bq/redis";
import { createClient } from "redis";
import { testTransport } from "@bq/core/testing";
import { freshQueue, QueueFixture } from "../../../fixtures/queue_fixture.ts";
import {
  absent,
  absentRedis,
  brokerOfFile,
  type Certificates,
  makeCertificates,
  RespClient,
  startRedis,
  TLS_OFFSET,
} from "../../../fixtures/brokers/mod.ts";
import { NODE_PASSWORD, startRedisCluster } from "../../../fixtures/brokers/redis_nodes.ts";
import { context } from "../../../fixtures/context.ts";
import { withFront } from "../../../fixtures/front.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { secondary } from "../../../fixtures/smoke.ts";
import { quickFeatures, redisHarness } from "../harness.ts";

const URN = "urn:babel:orders:created";
let certificates: Certificates = { ca: "", cert: "", key: "" };
const ignore = await absentRedis({ own: true }) || await absent("openssl", async () => {
  certificates = await makeCertificates();
});
const broker = brokerOfFile(ignore, () => startRedis({ tls: certificates }));
const testWithBroker: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

function tlsUrl(): string {
  return `rediss://127.0.0.1:${broker().port + TLS_OFFSET}`;
}

/** Returns the options that trust the test's certificate authority. */
function trustTestCa(): { readonly clientOptions: RedisOptions["clientOptions"] & object } {
  return { clientOptions: { tls: { ca: certificates.ca } } };
}

testTransport(
  secondary(testWithBroker),
  "redis over TLS",
  () =>
    redisHarness({
      broker: { ...broker(), url: tlsUrl() },
      layout: "zset",
      options: trustTestCa(),
    }),
  quickFeatures("zset"),
);

/** Publishes and consumes a body of about 1 MB, and asserts that it arrives unchanged. */
async function assertLargeBodyArrives(options: RedisOptions): Promise<void> {
  const text = "caf\u00e9 ".repeat(180_000);
  const bq = new BabelQueue(redis(options), { queue: freshQueue(), onEvent: () => {} });
  let received: unknown;
  bq.handle(URN, (data) => received = data["text"]);
  await bq.publish(URN, { text });
  await bq.consume({ maxMessages: 1, waitMs: 20_000 });
  assert.ok(
    received === text,
    `the text differs: sent ${text.length} characters, received ${String(received).length}`,
  );
  await bq.close();
}

test("a 1 MB body arrives unchanged over TLS with ioredis", async () => {
  await assertLargeBodyArrives({ url: tlsUrl(), ...trustTestCa() });
}, { ignore });

test("a 1 MB body arrives unchanged over TLS with node-redis", async () => {
  const client = createClient({
    url: tlsUrl(),
    maintNotifications: "disabled",
    socket: { tls: true, ca: certificates.ca },
  });
  client.on("error", () => {});
  await assertLargeBodyArrives({ client } as RedisOptions);
  client.destroy();
}, { ignore });

test("a worker continues after its TLS connections were cut", async () => {
  const queue = freshQueue();
  const events: string[] = [];
  const bq = new BabelQueue(redis({ url: tlsUrl(), layout: "zset", ...trustTestCa() }), {
    queue,
    onEvent: ({ type }) => events.push(type),
  });
  const handled: unknown[] = [];
  bq.handle(URN, ({ n }) => handled.push(n));
  const stop = new AbortController();
  const running = bq.run({ signal: stop.signal });
  await bq.publish(URN, { n: 1 });
  await eventually(() => handled.length === 1);

  const server = await RespClient.connect(broker().port);
  await server.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  await server.close();
  await eventually(() => events.includes("disconnected"));
  await bq.publish(URN, { n: 2 });
  await eventually(() => handled.includes(2));
  stop.abort();
  await running;
  await bq.close();
}, { ignore });

test("a worker recovers from a peer that never answers the TLS handshake", async () => {
  await withFront(broker().port + TLS_OFFSET, async (front) => {
    const queue = freshQueue();
    const bq = new BabelQueue(
      redis({ url: `rediss://127.0.0.1:${front.port}`, layout: "zset", ...trustTestCa() }),
      { queue, onEvent: () => {} },
    );
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => handled.push(n));
    const stop = new AbortController();
    const running = bq.run({ signal: stop.signal });
    await bq.publish(URN, { n: 1 });
    await eventually(() => handled.length === 1);

    // The worker is disconnected, and its next connection gets no reply.
    const connectionsBefore = front.came;
    front.to = "silence";
    front.cut();
    await eventually(() => front.came > connectionsBefore);

    // Later connections reach the server again.
    front.to = broker().port + TLS_OFFSET;
    await bq.publish(URN, { n: 2 });
    await eventually(() => handled.includes(2));
    stop.abort();
    await running;
    await bq.close();
  });
}, { ignore });

async function openAndClose(options: RedisOptions): Promise<void> {
  const transport = redis(options);
  await transport.open(context()).finally(() => transport.close());
}

const UNTRUSTED_CERTIFICATE_ERROR = {
  code: "connection",
  fatal: true,
  message: /not trusted.*clientOptions.tls.ca/,
};

test("an unknown certificate authority causes a fatal error that names the option", async () => {
  await assert.rejects(openAndClose({ url: tlsUrl() }), UNTRUSTED_CERTIFICATE_ERROR);
}, { ignore });

test("a certificate for another host causes a fatal error that names the option", async () => {
  const tls = { ca: certificates.ca, servername: "other.example" };
  await assert.rejects(
    openAndClose({ url: tlsUrl(), clientOptions: { tls } }),
    UNTRUSTED_CERTIFICATE_ERROR,
  );
}, { ignore });

test(
  "a scheme that does not match the port gives an error that names the other scheme",
  async () => {
    await Promise.all([
      assert.rejects(
        openAndClose({ url: tlsUrl().replace("rediss", "redis") }),
        /needs TLS, use rediss:/,
      ),
      assert.rejects(
        openAndClose({ url: `rediss://127.0.0.1:${broker().port}` }),
        /not use TLS, use redis:/,
      ),
    ]);
  },
  { ignore },
);

test("if a peer only closes the connection, the error first advises a check of the address", async () => {
  const server = createServer((socket) => socket.destroy());
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const url = `rediss://127.0.0.1:${(server.address() as AddressInfo).port}`;
  try {
    for (const options of [{ url }, { cluster: [url] }]) {
      await assert.rejects(openAndClose(options), ({ message }: Error) => {
        const failure = `with ${JSON.stringify(options)}, the error is: ${message}`;
        assert.match(
          message,
          /; check the host and port.*Only if this port does not use TLS/,
          failure,
        );
        return true;
      });
    }
  } finally {
    await new Promise((resolve) => server.close(resolve));
  }
});

// On Deno the tests may reach only the address 127.0.0.1, and no host name.
test(
  "every cluster node is reachable if the certificate has only the URL's host name",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { nodes, ca, tags, stop } = await startRedisCluster();
      fixture.onClose(stop);
      const cluster = [`rediss://:${NODE_PASSWORD}@localhost:${nodes[0]!.port}`];
      const { bq } = fixture.clientOn(redis({ cluster, clientOptions: { tls: { ca } } }));
      for (const tag of Object.values(tags)) {
        const queue = tag + freshQueue();
        await bq.publish(URN, {}, { queue });
        const { ready } = await bq.size(queue);
        assert.equal(ready, 1, `'${queue}' has ${ready} ready messages`);
      }
    }),
  { ignore: ignore || "Deno" in globalThis },
);

test(
  "the TLS handshake sends the URL's host as the server name, unless `servername` is set",
  async () => {
    const serverNames: string[] = [];
    const { cert, key, ca } = certificates;
    const front = createTlsServer({
      cert,
      key,
      SNICallback(name, done) {
        serverNames.push(name);
        done(null, createSecureContext({ cert, key }));
      },
    }, (socket) => {
      const server = connect(broker().port, "127.0.0.1");
      socket.on("error", () => server.destroy()).pipe(server);
      server.on("error", () => socket.destroy()).pipe(socket);
    });
    await new Promise<void>((resolve) => front.listen(0, "127.0.0.1", resolve));
    const url = `rediss://localhost:${(front.address() as AddressInfo).port}`;
    try {
      await openAndClose({ url, clientOptions: { family: 4, tls: { ca } } });
      const tls = { servername: "other.example", ca, checkServerIdentity: () => undefined };
      await openAndClose({ url, clientOptions: { family: 4, tls } });
    } finally {
      await new Promise((resolve) => front.close(resolve));
    }
    assert.deepEqual([...new Set(serverNames)], ["localhost", "other.example"]);
  },
  { ignore: ignore || "Deno" in globalThis || "Bun" in globalThis },
);
