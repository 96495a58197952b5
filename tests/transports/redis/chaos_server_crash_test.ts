/** A server that goes away and comes back under working workers: nothing confirmed is lost. */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { type Blow, blowsTo, brokerCrashTests } from "../../fixtures/chaos/broker_crash_suite.ts";
import { LAYOUTS, redisFixture, type Scenario } from "./scenario.ts";

const ignore = await absentRedis({ own: true });
const redis = brokerOfFile(ignore, () => startRedis({ persistent: true }));
const CONCURRENCY = 8;

/** What a server can be told by anybody who is let in. */
const COMMANDS: readonly Blow<Scenario>[] = [
  {
    title: "told to close every connection",
    platforms: ["deno"],
    strike: (scenario) =>
      scenario.withServer(async (client) => {
        assert.ok(Number(await client.call("CLIENT", "KILL", "TYPE", "normal")) > 0);
      }),
  },
  {
    title: "told to forget its scripts",
    platforms: ["deno"],
    strike: (scenario) => scenario.withServer((client) => client.call("SCRIPT", "FLUSH")),
  },
];

for (const layout of LAYOUTS) {
  const fixture = redisFixture(ignore, layout, redis);
  const blows = blowsTo(fixture, {
    restarted: "restarted, its scripts forgotten",
    downMs: 1_500,
    frozen: "frozen for twice the time of a reservation",
    frozenMs: 4_000,
  });
  brokerCrashTests(fixture, {
    blows: [...blows, ...COMMANDS],
    titleOf: (blow, platform) =>
      `${layout}, ${platform}: a worker goes on after the server was ${blow}`,
    concurrency: CONCURRENCY,
    handlerMs: 20,
    inFlight: 3 * CONCURRENCY,
    publishesAtOnce: true,
  });
}
