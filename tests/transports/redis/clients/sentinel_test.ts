/**
 * Tests master discovery and failover with Sentinel (`transports/redis/clients/sentinels.ts`).
 *
 * The tests share one master, one replica, and one Sentinel that monitors them.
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
  sentinelTest(
    `a client finds the master, and publishes and consumes there (${layout})`,
    async () => {
      const { port, name } = sentinel!;
      const clientOptions = { sentinels: [{ host: "127.0.0.1", port }], name };
      const bq = new BabelQueue(redis({ clientOptions, layout }), {
        queue: freshQueue(),
        onEvent: () => {},
      });
      let handled = 0;
      bq.handle(URN, () => void handled++);
      await bq.publish(URN, {});
      await bq.consume({ maxMessages: 1, waitMs: 20_000 });
      assert.equal(handled, 1);
      await bq.close();
    },
  );
}

sentinelTest("an idle legacy worker blocks on the master, and a publish wakes it", () => {
  const { port, name, master } = sentinel!;
  return assertWakes([master.port], {
    clientOptions: { sentinels: [{ host: "127.0.0.1", port }], name },
  });
});

sentinelTest("open() rejects an unknown master name, and gives that as the reason", async () => {
  const clientOptions = {
    sentinels: [{ host: "127.0.0.1", port: sentinel!.port }],
    name: "unknown",
  };
  const transport = redis({ clientOptions });
  await assert.rejects(
    transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} }),
    {
      code: "connection",
      message: /Cannot connect to Redis: .*[Ss]entinel.*unknown master name 'unknown'/,
    },
  );
  await transport.close();
});

// This test must be the last in the file, because it kills the shared master.
sentinelTest(
  "when the master dies the worker continues with its replica, and nothing is lost",
  async () => {
    const { port, name, master, replica, masterPort } = sentinel!;
    const clientOptions = { sentinels: [{ host: "127.0.0.1", port }], name };
    const queue = freshQueue();
    const transport = redis({ clientOptions, layout: "zset", retryAfterMs: 2_000 });
    const bq = new BabelQueue(transport, { queue, onEvent: () => {} });
    const handled = new Set<unknown>();
    const masterKilled = Promise.withResolvers<void>();
    bq.handle(URN, async ({ n }) => {
      if (n === 1) await masterKilled.promise;
      handled.add(n);
    });
    const stop = new AbortController();
    const running = bq.run({ concurrency: 1, signal: stop.signal });
    await bq.publish(URN, { n: 1 });
    await bq.publish(URN, { n: 2 });
    await eventually(async () => (await transport.size(queue)).inFlight === 1);
    const server = await RespClient.connect(master.port);
    // Wait for the replica: a failover loses writes that it does not have.
    // WAIT covers only what came before the last write of its own connection.
    await server.call("SET", `${queue}:mark`, "1");
    assert.equal(await server.call("WAIT", 1, 20_000), 1);
    await server.close();

    // The master dies while message 1 is in flight and message 2 is waiting.
    await master.kill();
    masterKilled.resolve();
    await eventually(async () => await masterPort() === replica.port);
    await eventually(() => handled.has(1) && handled.has(2));
    await eventually(() => bq.publish(URN, { n: 3 }));
    await eventually(() => handled.has(3));

    // A message whose ack was lost is redelivered only when its lease expires.
    await eventually(async () => Object.values(await transport.size(queue)).every((n) => n === 0));
    stop.abort();
    await running;
    const { ready, delayed, inFlight } = await transport.size(queue);
    assert.deepEqual({ ready, delayed, inFlight }, { ready: 0, delayed: 0, inFlight: 0 });
    await bq.close();
  },
);
