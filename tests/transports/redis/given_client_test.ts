/**
 * The user's own client: the transport never closes it, and reports when it has ended.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import { createClient } from "redis";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { latin } from "../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  type Proxy,
  startProxy,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { randomBytes } from "./fixture.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

async function withProxy(
  run: (proxy: Proxy) => Promise<void>,
  port = broker().port,
): Promise<void> {
  const proxy = await startProxy(port);
  try {
    await run(proxy);
  } finally {
    await proxy.close();
  }
}

test("a first open that times out does not close the user's client", async () => {
  await withProxy(async (proxy) => {
    proxy.stall();
    const client = new Redis(`redis://127.0.0.1:${proxy.port}`, { lazyConnect: true });
    client.on("error", () => {});
    const transport = redis({ client });
    const signal = AbortSignal.timeout(500);
    const context = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };
    await assert.rejects(transport.open(context, { signal }));
    assert.notEqual(client.status, "end");
    proxy.resume();
    await transport.open(context);
    const [outcome] = await transport.publish(freshQueue(), [{ body: latin("{}") }]);
    assert.equal(outcome!.status, "confirmed");
    await transport.close();
    await client.quit();
  });
}, { ignore });

test("a user's client that is closed for good is a fatal error", async () => {
  const client = new Redis(broker().url, { lazyConnect: true, retryStrategy: () => null });
  client.on("error", () => {});
  const bq = new BabelQueue(redis({ client }), { queue: freshQueue(), onEvent: () => {} });
  bq.handle(URN, () => {});
  await bq.connect();
  const running = bq.run();
  client.disconnect();
  await assert.rejects(running, { code: "connection", message: /closed for good/ });
  await assert.rejects(bq.publish(URN, {}), /closed for good/);
  await bq.close();
}, { ignore });

for (const goesOn of [true, false]) {
  test(`node-redis with a socketTimeout ${goesOn ? "and" : "without"} a strategy`, async () => {
    await withProxy(async (proxy) => {
      const client = createClient({
        url: `redis://127.0.0.1:${proxy.port}`,
        maintNotifications: "disabled",
        socket: {
          socketTimeout: 3_000,
          ...(goesOn
            ? { reconnectStrategy: (tries: number) => Math.min(50 * 2 ** tries, 2_000) }
            : {}),
        },
      });
      client.on("error", () => {});
      const handled: number[] = [];
      const bq = new BabelQueue(redis({ client }), { queue: freshQueue(), onEvent: () => {} });
      bq.handle(URN, (data) => void handled.push((data as { n: number }).n));
      const stop = new AbortController();
      try {
        await bq.publish(URN, { n: 0 });
        const running = bq.run({ signal: stop.signal });
        running.catch(() => {});
        await eventually(() => handled.length === 1);
        proxy.stall();
        await systemClock.sleep(5_000);
        proxy.resumeNew();
        if (goesOn) {
          await bq.publish(URN, { n: 1 });
          await eventually(() => handled.length === 2);
        } else await assert.rejects(running, { code: "connection", message: /closed for good/ });
      } finally {
        stop.abort();
        await bq.close();
        if (client.isOpen) client.destroy();
      }
    });
  }, { ignore });
}
