/**
 * Runs the shared interoperability suite between `transports/redis/` and the published Python SDK
 * on the same server, in both layouts.
 *
 * @module
 * @level short
 */

import { absentRedis } from "../../fixtures/brokers/mod.ts";
import { absentPython, startPython } from "../../fixtures/interop/python.ts";
import { interopTests } from "../../fixtures/interop/suite.ts";

const ignore = await absentRedis() || await absentPython();

interopTests(ignore, ["zset", "legacy"], (layout) => ({
  name: "Python",
  firstAttempt: 0,
  deadLetters: true,
  ungatedRelease: layout === "zset",
}), startPython);
