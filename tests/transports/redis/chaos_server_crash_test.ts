/**
 * Runs the shared broker crash suite on `transports/redis/`: no confirmed message may be lost when
 * the server fails under running workers. A _blow_ is one such fault, for example a restart.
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

/** Faults that any logged-in client can cause with a command. */
const COMMAND_FAULTS: readonly Blow<Scenario>[] = [
  {
    title: "ordered to close every connection",
    platforms: ["deno"],
    strike: (scenario) =>
      scenario.withServer(async (client) => {
        const closedCount = Number(await client.call("CLIENT", "KILL", "TYPE", "normal"));
        assert.ok(closedCount > 0, `CLIENT KILL closed ${closedCount} connections`);
      }),
  },
  {
    title: "ordered to flush its script cache",
    platforms: ["deno"],
    strike: (scenario) => scenario.withServer((client) => client.call("SCRIPT", "FLUSH")),
  },
];

for (const layout of LAYOUTS) {
  const fixture = redisFixture(ignore, layout, redis);
  const blows = standardFaultsOf(fixture, {
    restarted: "restarted with an empty script cache",
    downMs: 1_500,
    frozen: "frozen for twice the length of a lease",
    frozenMs: 4_000,
  });
  brokerCrashTests(fixture, {
    blows: [...blows, ...COMMAND_FAULTS],
    titleOf: (blow, platform) =>
      `${layout}, ${platform}: a worker continues after the server was ${blow}`,
    concurrency: CONCURRENCY,
    handlerMs: 20,
    inFlight: 3 * CONCURRENCY,
    publishesAtOnce: true,
  });
}
