/**
 * The transport suite on the layout `zset`. Its redrive shows where the replay marker travels.
 * Contract: C202, R84.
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
const run: typeof test = (name, fn, options) => test(name, fn, { ...options, ignore });

const layout = "zset";
testTransport(
  run,
  `redis, ${layout}`,
  () => redisHarness({ broker: broker(), layout }),
  featuresOf(layout),
);
