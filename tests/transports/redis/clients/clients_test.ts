/**
 * The transport suite on each supported client.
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

/** Each client on one layout; with `BQ_TEST_REDIS=all` on both, the slow tests included. */
const CLIENTS: Readonly<Record<Exclude<ClientKind, "own" | "Bun.redis">, Layout>> = {
  ioredis: "zset",
  iovalkey: "legacy",
  "node-redis": "zset",
  "@db/redis": "zset",
  raw: "legacy",
};

for (const [client, layout] of Object.entries(CLIENTS) as [ClientKind, Layout][]) {
  // The parser of iovalkey keeps a timer for a while after a large reply.
  const sanitize = client !== "iovalkey";
  const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore, sanitize });
  const layouts: readonly Layout[] = environment("BQ_TEST_REDIS") === "all"
    ? ["legacy", "zset"]
    : [layout];
  for (const one of layouts) {
    testTransport(
      secondary(run),
      `redis, ${client}, ${one}`,
      () => redisHarness({ broker: broker(), layout: one, client }),
      quickFeatures(one),
    );
  }
}

// The scripts of both layouts get a wrapper on this client.
for (const layout of IS_BUN ? ["legacy", "zset"] as const : []) {
  const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });
  testTransport(
    secondary(run),
    `redis, Bun.redis, ${layout}`,
    () => redisHarness({ broker: broker(), layout, client: "Bun.redis" }),
    quickFeatures(layout),
  );
}
