/**
 * Calls of one client that lives long leave nothing behind, with and without a connection.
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

for (const platform of ["deno", "node22"] as const) {
  const skip = ignore || requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
  test(
    `many calls of each verb leave nothing behind on ${platform}`,
    () =>
      assertNoLeaks(platform, {
        broker: "artemis",
        port: broker().port,
        url: (port) => `artemis://127.0.0.1:${port}`,
        queue: freshQueue(),
        verbs: 6,
      }),
    { ignore: skip, timeoutMs: LONG_LIFE_TIMEOUT_MS },
  );
}
