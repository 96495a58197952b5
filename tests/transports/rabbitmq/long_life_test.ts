/**
 * Tests that a long-lived client on `transports/rabbitmq/` does not leak, whether or not it is
 * connected. A child process repeats each client operation, or _verb_, many times.
 *
 * @module
 * @level long
 * @slow
 */

import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { platformPath, requireOrSkip, test } from "../../fixtures/harness.ts";
import { assertNoLeaks, LONG_LIFE_TIMEOUT_MS } from "../../fixtures/long_life.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

for (const platform of ["deno", "node"] as const) {
  const skip = ignore || requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
  test(
    `repeating each client operation many times leaks nothing on ${platform}`,
    () =>
      assertNoLeaks(platform, {
        broker: "rabbitmq",
        port: broker().port,
        url: (port) => `amqp://127.0.0.1:${port}`,
        queue: `q-${crypto.randomUUID()}`,
        verbs: 5,
      }),
    { ignore: skip, timeoutMs: LONG_LIFE_TIMEOUT_MS },
  );
}
