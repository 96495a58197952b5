/**
 * Runs the shared transport test suite on each client adapter in `transports/redis/clients/`.
 *
 * @module
 * @level short
 * @portable smoke
 */

import { testTransport } from "@bq/core/testing";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { IS_BUN } from "../../../fixtures/bun_clients.ts";
import { environment, test } from "../../../fixtures/harness.ts";
import { secondary } from "../../../fixtures/smoke.ts";
import { type ClientKind, quickFeatures, redisHarness } from "../harness.ts";

type Layout = "legacy" | "zset";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

/** Each client is tested on a single layout. `BQ_TEST_REDIS=all` adds the other, and slow tests. */
const LAYOUT_BY_CLIENT: Readonly<Record<Exclude<ClientKind, "own" | "Bun.redis">, Layout>> = {
  ioredis: "zset",
  iovalkey: "legacy",
  "node-redis": "zset",
  "@db/redis": "zset",
  raw: "legacy",
};

for (const [client, defaultLayout] of Object.entries(LAYOUT_BY_CLIENT) as [ClientKind, Layout][]) {
  // The parser of iovalkey keeps a timer for a while after a large reply.
  const sanitize = client !== "iovalkey";
  const testWithRedis: typeof test = (name, fn, options) =>
    test(name, fn, { ...options, ignore, sanitize });
  const layouts: readonly Layout[] = environment("BQ_TEST_REDIS") === "all"
    ? ["legacy", "zset"]
    : [defaultLayout];
  for (const layout of layouts) {
    testTransport(
      secondary(testWithRedis),
      `redis, ${client}, ${layout}`,
      () => redisHarness({ broker: broker(), layout, client }),
      quickFeatures(layout),
    );
  }
}

// Bun's adapter wraps the Lua scripts to preserve binary replies, so test both layouts' scripts.
for (const layout of IS_BUN ? ["legacy", "zset"] as const : []) {
  const testWithRedis: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });
  testTransport(
    secondary(testWithRedis),
    `redis, Bun.redis, ${layout}`,
    () => redisHarness({ broker: broker(), layout, client: "Bun.redis" }),
    quickFeatures(layout),
  );
}
