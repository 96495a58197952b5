/**
 * Runs the shared transport test suite on a Redis Cluster of three nodes, and tests how cluster
 * clients block and close (`transports/redis/clients/`).
 *
 * The client `own` is the one that the transport creates when the user passes none.
 *
 * @module
 * @level short
 * @portable long
 */

import { testTransport } from "@bq/core/testing";
import { ioredisClient } from "../../../../transports/redis/clients/ioredis.ts";
import { nodeRedisClient } from "../../../../transports/redis/clients/node_redis.ts";
import { Cluster } from "ioredis";
import assert from "node:assert/strict";
import { createCluster } from "redis";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { secondary } from "../../../fixtures/smoke.ts";
import { clientOf, quickFeatures, redisHarness } from "../harness.ts";
import { assertWakes } from "../wakes.ts";

const ignore = await absentRedis({ cluster: true });
const broker = brokerOfFile(ignore, () => startRedis({ cluster: true }));

for (
  const { client, layout } of [
    { client: "own", layout: "zset" },
    { client: "node-redis", layout: "legacy" },
  ] as const
) {
  const testWithCluster: typeof test = (name, fn, options) =>
    test(name, fn, { ...options, ignore });
  testTransport(
    secondary(testWithCluster),
    `redis cluster, ${client}, ${layout}`,
    () => redisHarness({ broker: broker(), layout, client, cluster: true }),
    quickFeatures(layout),
  );
}

test("close() on an ioredis Cluster waits until its slowest node has disconnected", async () => {
  const cluster = new Cluster([{ host: "127.0.0.1", port: broker().port }], {
    lazyConnect: true,
    redisOptions: { disconnectTimeout: 200 },
  });
  const client = ioredisClient(cluster);
  await client.connect?.();
  const nodes = cluster.nodes();
  await Promise.all(nodes.map((node) => node.ping()));
  // This node's socket ignores `end()`, so it stays open until `disconnectTimeout`.
  const { stream } = nodes[0]!;
  stream.end = () => stream;
  await client.close?.();
  assert.deepEqual(nodes.map(({ status }) => status), ["end", "end", "end"]);
}, { ignore });

test("a node-redis cluster that is closed while it connects keeps no node", async () => {
  const cluster = createCluster({
    rootNodes: [{ url: broker().url }],
    defaults: { maintNotifications: "disabled" },
  });
  const client = nodeRedisClient(cluster.on("error", () => {}));
  // node-redis rejects a connect that a close has interrupted.
  await Promise.allSettled([client.connect?.(), client.close?.()]);
  assert.deepEqual(cluster.masters.map(({ address }) => address), []);
}, { ignore });

for (const client of ["own", "node-redis"] as const) {
  test(`an idle legacy worker blocks on a cluster, and a publish wakes it, ${client}`, async () => {
    const { given, close } = clientOf({
      broker: broker(),
      layout: "legacy",
      client,
      cluster: true,
    });
    try {
      await assertWakes(broker().ports, given);
    } finally {
      await close();
    }
  }, { ignore });
}
