/**
 * The transport suite on a Redis Cluster.
 *
 * @module
 * @level short
 * @portable long
 */

import { testTransport } from "@bq/core/testing";
import { ioredisClient, nodeRedisClient } from "@bq/redis";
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

for (const [client, layout] of [["own", "zset"], ["node-redis", "legacy"]] as const) {
  const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });
  testTransport(
    secondary(run),
    `redis cluster, ${client}, ${layout}`,
    () => redisHarness({ broker: broker(), layout, client, cluster: true }),
    quickFeatures(layout),
  );
}

test("the close of a cluster client waits for its slowest node", async () => {
  const cluster = new Cluster([{ host: "127.0.0.1", port: broker().port }], {
    lazyConnect: true,
    redisOptions: { disconnectTimeout: 200 },
  });
  const client = ioredisClient(cluster);
  await client.connect?.();
  const nodes = cluster.nodes();
  await Promise.all(nodes.map((node) => node.ping()));
  // This node never hears of the close, so its socket stays open until the timeout.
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
  await Promise.all([client.connect?.(), client.close?.()]);
  assert.deepEqual(cluster.masters.map(({ address }) => address), []);
}, { ignore });

for (const client of ["own", "node-redis"] as const) {
  test(`an idle legacy worker blocks on a cluster, ${client}`, async () => {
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
