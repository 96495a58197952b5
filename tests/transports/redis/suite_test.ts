/**
 * Runs the shared transport test suite on `transports/redis/` with the `legacy` layout.
 *
 * The suite's redrive test checks how the replay marker is carried. Contract: C202, R84.
 *
 * @module
 * @level quick
 * @portable smoke
 * @slow
 */

import { testTransport } from "@bq/core/testing";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { featuresOf, redisHarness } from "./harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const testWithRedis: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

const layout = "legacy";
testTransport(
  testWithRedis,
  `redis, ${layout}`,
  () => redisHarness({ broker: broker(), layout }),
  featuresOf(layout),
);
