/**
 * Runs the shared transport test suite on `transports/redis/` against a Valkey server.
 *
 * @module
 * @level short
 * @portable long
 */

import { testTransport } from "@bq/core/testing";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { secondary } from "../../fixtures/smoke.ts";
import { quickFeatures, redisHarness } from "./harness.ts";
import { assertWakes } from "./wakes.ts";

const ignore = await absentRedis({ kind: "valkey" });
const broker = brokerOfFile(ignore, () => startRedis({ kind: "valkey" }));
const testWithValkey: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

for (const layout of ["legacy", "zset"] as const) {
  testTransport(
    secondary(testWithValkey),
    `valkey, ${layout}`,
    () => redisHarness({ broker: broker(), layout }),
    quickFeatures(layout),
  );
}

test(
  "an idle legacy worker blocks on Valkey, and a publish wakes it",
  () => assertWakes([broker().port], { url: broker().url }),
  { ignore },
);
