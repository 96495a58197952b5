/**
 * Runs the shared socket suite on `transports/redis/`. A proxy cuts, stalls or refuses connections,
 * including between a command and its reply.
 *
 * @module
 * @level short
 */

import { latinText } from "../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { LAYOUTS, redisFixture, type Scenario } from "./scenario.ts";
import {
  cutOverAndOver,
  frozenCloseTest,
  socketTests,
  uncertainPublishTest,
} from "../../fixtures/chaos/socket_suite.ts";
import { proxyTest } from "../../fixtures/chaos/fixture.ts";

const ignore = await absentRedis({ own: true });
const redis = brokerOfFile(ignore, () => startRedis({ own: true }));

/** Returns true when a request writes to this queue. */
function writesToQueue(text: string, { queue }: Scenario): boolean {
  return /EVAL|RPUSH|ZADD/i.test(text) && text.includes(queue);
}

for (const layout of LAYOUTS) {
  const fixture = redisFixture(ignore, layout, redis);

  uncertainPublishTest(fixture, writesToQueue);

  proxyTest(
    fixture,
    "a worker loses no message when its connection is repeatedly cut before a reply",
    (scenario, proxy) => {
      const request = (bytes: Uint8Array): boolean => writesToQueue(latinText(bytes), scenario);
      const maxAttempts = 10;
      return cutOverAndOver(scenario, maxAttempts, () => proxy.cutAnswer({ request }));
    },
  );

  socketTests(fixture, {
    cut: "a worker whose blocking connection was cut",
    stalled: "its connections were stalled",
    broker: "server",
  });

  frozenCloseTest(fixture, "server");
}
