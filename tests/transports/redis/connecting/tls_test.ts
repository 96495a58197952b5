/**
 * Redis over TLS, and the errors of wrong TLS settings.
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
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

function url(): string {
  return `rediss://127.0.0.1:${broker().port + TLS_OFFSET}`;
}

/** Returns the options that trust the test's certificate authority. */
function trusting(): { readonly clientOptions: RedisOptions["clientOptions"] & object } {
  return { clientOptions: { tls: { ca: certificates.ca } } };
}

testTransport(
  secondary(run),
  "redis over TLS",
  () =>
    redisHarness({
      broker: { ...broker(), url: url() },
      layout: "zset",
      options: trusting(),
    }),
  quickFeatures("zset"),
);

test("a body of a megabyte comes whole over TLS, with either client", async () => {
  const client = createClient({
    url: url(),
    maintNotifications: "disabled",
    socket: { tls: true, ca: certificates.ca },
  });
  client.on("error", () => {});
  const text = "caf\u00e9 ".repeat(180_000);
  for (const options of [{ url: url(), ...trusting() }, { client }] as RedisOptions[]) {
    const bq = new BabelQueue(redis(options), { queue: freshQueue(), onEvent: () => {} });
    let came: unknown;
    bq.handle(URN, (data) => came = data["text"]);
    await bq.publish(URN, { text });
    await bq.consume({ maxMessages: 1, waitMs: 20_000 });
    assert.equal(came === text, true);
    await bq.close();
  }
  client.destroy();
}, { ignore });

test("a worker continues after its TLS connections were cut", async () => {
  const queue = freshQueue();
  const events: string[] = [];
  const bq = new BabelQueue(redis({ url: url(), layout: "zset", ...trusting() }), {
    queue,
    onEvent: ({ type }) => events.push(type),
  });
  const handled: unknown[] = [];
  bq.handle(URN, ({ n }) => handled.push(n));
  const stop = new AbortController();
  const work = bq.run({ signal: stop.signal });
  await bq.publish(URN, { n: 1 });
  await eventually(() => handled.length === 1);
  const server = await RespClient.connect(broker().port);
  await server.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes");
  await server.close();
  await eventually(() => events.includes("disconnected"));
  await bq.publish(URN, { n: 2 });
  await eventually(() => handled.includes(2));
  stop.abort();
  await work;
  await bq.close();
}, { ignore });

test("a worker recovers from a peer that never answers the TLS handshake", async () => {
  await withFront(broker().port + TLS_OFFSET, async (front) => {
    const queue = freshQueue();
    const bq = new BabelQueue(
      redis({ url: `rediss://127.0.0.1:${front.port}`, layout: "zset", ...trusting() }),
      { queue, onEvent: () => {} },
    );
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => handled.push(n));
    const stop = new AbortController();
    const work = bq.run({ signal: stop.signal });
    await bq.publish(URN, { n: 1 });
    await eventually(() => handled.length === 1);
    const { came } = front;
    front.to = "silence";
    front.cut();
    await eventually(() => front.came > came);
    front.to = broker().port + TLS_OFFSET;
    await bq.publish(URN, { n: 2 });
    await eventually(() => handled.includes(2));
    stop.abort();
    await work;
    await bq.close();
  });
}, { ignore });

async function open(options: RedisOptions): Promise<void> {
  const transport = redis(options);
  await transport.open(context()).finally(() => transport.close());
}

test("an unknown authority or a wrong name is fatal, and the error names the option", async () => {
  const expected = {
    code: "connection",
    fatal: true,
    message: /not trusted.*clientOptions.tls.ca/,
  };
  await assert.rejects(open({ url: url() }), expected);
  const tls = { ca: certificates.ca, servername: "other.example" };
  await assert.rejects(open({ url: url(), clientOptions: { tls } }), expected);
}, { ignore });

test(
  "a scheme that does not match the port gives an error that names the other scheme",
  async () => {
    await Promise.all([
      assert.rejects(open({ url: url().replace("rediss", "redis") }), /needs TLS, use rediss:/),
      assert.rejects(
        open({ url: `rediss://127.0.0.1:${broker().port}` }),
        /not use TLS, so use redis:/,
      ),
    ]);
  },
  { ignore },
);

test("a peer that only closes the connection gets no advice to turn TLS off", async () => {
  const server = createServer((socket) => socket.destroy());
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const url = `rediss://127.0.0.1:${(server.address() as AddressInfo).port}`;
  try {
    for (const options of [{ url }, { cluster: [url] }]) {
      await assert.rejects(open(options), ({ message }: Error) => {
        assert.match(message, /check the host and port/);
        return !message.includes("redis://");
      });
    }
  } finally {
    await new Promise((resolve) => server.close(resolve));
  }
});

// On Deno the tests may reach only the address 127.0.0.1, and no name.
test(
  "a cluster works whose certificate has only the name in the URL",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { nodes, ca, tags, stop } = await startRedisCluster();
      fixture.onClose(stop);
      const cluster = [`rediss://:${NODE_PASSWORD}@localhost:${nodes[0]!.port}`];
      const { bq } = fixture.clientOn(redis({ cluster, clientOptions: { tls: { ca } } }));
      for (const tag of Object.values(tags)) {
        const queue = tag + freshQueue();
        await bq.publish(URN, {}, { queue });
        assert.equal((await bq.size(queue)).ready, 1);
      }
    }),
  { ignore: ignore || "Deno" in globalThis },
);

test("the handshake names the host, or the name in the options", async () => {
  const names: string[] = [];
  const { cert, key, ca } = certificates;
  const front = createTlsServer({
    cert,
    key,
    SNICallback(name, done) {
      names.push(name);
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
    await open({ url, clientOptions: { family: 4, tls: { ca } } });
    const tls = { servername: "other.example", ca, checkServerIdentity: () => undefined };
    await open({ url, clientOptions: { family: 4, tls } });
  } finally {
    await new Promise((resolve) => front.close(resolve));
  }
  assert.deepEqual([...new Set(names)], ["localhost", "other.example"]);
}, { ignore: ignore || "Deno" in globalThis || "Bun" in globalThis });
