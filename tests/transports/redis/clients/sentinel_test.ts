/**
 * Discovery of the master and failover with Sentinel.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import {
  absentRedis,
  aroundFile,
  RespClient,
  type RunningSentinel,
  startRedisSentinel,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { randomBytes } from "../fixture.ts";
import { assertWakes } from "../wakes.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });
let sentinel: RunningSentinel | undefined;
if (!ignore) {
  aroundFile(
    async () => void (sentinel = await startRedisSentinel()),
    async () => await sentinel?.stop(),
  );
}

function sentinelTest(name: string, work: () => Promise<void>): void {
  test(`Sentinel: ${name}`, work, { ignore });
}

for (const layout of ["zset", "legacy"] as const) {
  sentinelTest(`finds the master and works there, ${layout}`, async () => {
    const { port, name } = sentinel!;
    const connection = { sentinels: [{ host: "127.0.0.1", port }], name };
    const bq = new BabelQueue(redis({ clientOptions: connection, layout }), {
      queue: freshQueue(),
      onEvent: () => {},
    });
    let handled = 0;
    bq.handle(URN, () => void handled++);
    await bq.publish(URN, {});
    await bq.consume({ maxMessages: 1, waitMs: 20_000 });
    assert.equal(handled, 1);
    await bq.close();
  });
}

sentinelTest("a worker without minReplicas warns that a failover can lose messages", async () => {
  const { port, name, master } = sentinel!;
  const server = await RespClient.connect(master.port);
  await eventually(async () => /state=online/.test(await server.text("INFO", "replication")))
    .finally(() => server.close());
  for (const minReplicas of [1, 0]) {
    const warnings: string[] = [];
    const clientOptions = { sentinels: [{ host: "127.0.0.1", port }], name };
    const bq = new BabelQueue(redis({ clientOptions, minReplicas }), {
      queue: freshQueue(),
      onEvent: (event) =>
        event.type === "warning" && event.code === "promiseLimited" && warnings.push(event.message),
    });
    bq.handle(URN, () => {});
    for (let round = 0; round < 2; round++) await bq.consume({ waitMs: 0 });
    await eventually(() => warnings.length >= 1 - minReplicas).finally(() => bq.close());
    assert.deepEqual(
      warnings.map((text) => /set 'minReplicas'/.test(text)),
      minReplicas ? [] : [true],
    );
  }
});

sentinelTest("an idle legacy worker blocks on the master", () => {
  const { port, name, master } = sentinel!;
  return assertWakes([master.port], {
    clientOptions: { sentinels: [{ host: "127.0.0.1", port }], name },
  });
});

sentinelTest("the error names an unknown master as the reason", async () => {
  const connection = {
    sentinels: [{ host: "127.0.0.1", port: sentinel!.port }],
    name: "unknown",
  };
  const transport = redis({ clientOptions: connection });
  await assert.rejects(
    transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} }),
    { code: "connection", message: /Cannot connect to Redis: .*[Ss]entinel/ },
  );
  await transport.close();
});

sentinelTest("TLS options that do not reach the master cause a warning", async () => {
  const { port, name } = sentinel!;
  const clientOptions = { sentinels: [{ host: "127.0.0.1", port }], name, tls: {} };
  const warnings: string[] = [];
  const bq = new BabelQueue(redis({ clientOptions }), {
    onEvent: (event) => event.type === "warning" && warnings.push(`${event.code} ${event.message}`),
  });
  await bq.connect().finally(() => bq.close());
  assert.match(warnings.join("\n"), /^setting .*enableTLSForSentinelMode'$/);
});

// The last test of the file: the master that it began with stays down.
sentinelTest(
  "when the master dies the worker continues with its replica, and nothing is lost",
  async () => {
    const { port, name, master, replica, masterPort } = sentinel!;
    const connection = { sentinels: [{ host: "127.0.0.1", port }], name };
    const queue = freshQueue();
    const transport = redis({ clientOptions: connection, layout: "zset", retryAfterMs: 2_000 });
    const bq = new BabelQueue(transport, { queue, onEvent: () => {} });
    const handled = new Set<unknown>();
    const { promise: dead, resolve } = Promise.withResolvers<void>();
    bq.handle(URN, async ({ n }) => {
      if (n === 1) await dead;
      handled.add(n);
    });
    const stop = new AbortController();
    const work = bq.run({ concurrency: 1, signal: stop.signal });
    await bq.publish(URN, { n: 1 });
    await bq.publish(URN, { n: 2 });
    await eventually(async () => (await transport.size(queue)).inFlight === 1);
    const server = await RespClient.connect(master.port);
    // Wait for the replica: a failover loses writes that it does not have.
    // WAIT covers only what came before the last write of its own connection.
    await server.call("SET", `${queue}:mark`, "1");
    assert.equal(await server.call("WAIT", 1, 20_000), 1);
    await server.close();
    await master.kill();
    resolve();
    await eventually(async () => await masterPort() === replica.port);
    await eventually(() => handled.has(1) && handled.has(2));
    await eventually(() => bq.publish(URN, { n: 3 }));
    await eventually(() => handled.has(3));
    // A message whose ack was lost is redelivered only when its lease ends.
    await eventually(async () => Object.values(await transport.size(queue)).every((n) => n === 0));
    stop.abort();
    await work;
    const { ready, delayed, inFlight } = await transport.size(queue);
    assert.deepEqual([ready, delayed, inFlight], [0, 0, 0]);
    await bq.close();
  },
);
