/**
 * A server restarts under running workers, and no confirmed message is lost.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import {
  type Blow,
  brokerCrashTests,
  standardFaultsOf,
} from "../../fixtures/chaos/broker_crash_suite.ts";
import { LAYOUTS, redisFixture, type Scenario } from "./scenario.ts";

const ignore = await absentRedis({ own: true });
const redis = brokerOfFile(ignore, () => startRedis({ persistent: true }));
const CONCURRENCY = 8;

/** Commands that any logged-in client can send. */
const COMMANDS: readonly Blow<Scenario>[] = [
  {
    title: "ordered to close every connection",
    platforms: ["deno"],
    strike: (scenario) =>
      scenario.withServer(async (client) => {
        assert.ok(Number(await client.call("CLIENT", "KILL", "TYPE", "normal")) > 0);
      }),
  },
  {
    title: "ordered to forget its scripts",
    platforms: ["deno"],
    strike: (scenario) => scenario.withServer((client) => client.call("SCRIPT", "FLUSH")),
  },
];

for (const layout of LAYOUTS) {
  const fixture = redisFixture(ignore, layout, redis);
  const blows = standardFaultsOf(fixture, {
    restarted: "restarted, its scripts forgotten",
    downMs: 1_500,
    frozen: "frozen for twice the time of a reservation",
    frozenMs: 4_000,
  });
  brokerCrashTests(fixture, {
    blows: [...blows, ...COMMANDS],
    titleOf: (blow, platform) =>
      `${layout}, ${platform}: a worker continues after the server was ${blow}`,
    concurrency: CONCURRENCY,
    handlerMs: 20,
    inFlight: 3 * CONCURRENCY,
    publishesAtOnce: true,
  });
}
