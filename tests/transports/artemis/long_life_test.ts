/**
 * Tests that a long-lived client on `transports/artemis/` does not leak, with or without a
 * connection. A child process (`tests/platforms/programs/verbs.ts`) repeats each _verb_, or client
 * operation, many times.
 *
 * @module
 * @level long
 * @slow
 */

import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { platformPath, requireOrSkip, test } from "../../fixtures/harness.ts";
import { assertNoLeaks, LONG_LIFE_TIMEOUT_MS } from "../../fixtures/long_life.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

for (const platform of ["deno", "node"] as const) {
  const skip = ignore || requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
  test(
    `repeating each client operation many times leaks nothing on ${platform}`,
    () =>
      assertNoLeaks(platform, {
        broker: "artemis",
        port: broker().port,
        url: (port) => `artemis://127.0.0.1:${port}`,
        queue: freshQueue(),
        verbs: 6, // The number of measurements that the child must report.
      }),
    { ignore: skip, timeoutMs: LONG_LIFE_TIMEOUT_MS },
  );
}
