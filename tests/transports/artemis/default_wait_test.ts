/**
 * Tests the default backoff on Artemis (`transports/artemis/policy.ts`). The retry waits in the
 * worker, because a scheduled copy would need the right to send, which these workers do not have.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, NonRetriableError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { LONGEST_WAITS } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

const CLIENTS: readonly { what: string; options: () => BabelQueueOptions }[] = [
  { what: "no options", options: () => ({}) },
  { what: "a companion", options: () => ({ companion: memoryCompanion() }) },
  { what: "a prefetch of 1", options: () => ({ prefetch: 1 }) },
  { what: "a prefetch of 10", options: () => ({ prefetch: 10 }) },
];

for (const { what, options } of CLIENTS) {
  test(
    `with ${what}, a retry waits 1 s in the worker, and a final failure is kept`,
    () =>
      withFixture(broker().url, async (fixture) => {
        await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
        await fixture.forbidSending();
        const { bq, seen } = fixture.client({ ...LONGEST_WAITS, ...options() });
        bq.handle(SAMPLE_URN, (_, { attempt }) => {
          throw attempt === 1 ? new Error("fails") : new NonRetriableError("gives up");
        });
        void bq.run();
        await seen.waitFor("deadLettered");
        assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [1_000]);
        assert.deepEqual(seen.of("writeFailed"), []);
        assert.equal((await bq.size(fixture.dead)).ready, 1);
      }),
    { ignore },
  );

  test(
    `with ${what}, other messages pass retries that wait in the worker, and a stop keeps those`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const { bq, seen } = fixture.client(options());
        bq.handle(SAMPLE_URN, ({ fails }) => {
          if (fails) throw new Error("fails");
        });
        // More messages wait than any of the prefetch limits allows.
        const failingCount = 12;
        for (let n = 0; n < failingCount; n++) await bq.publish(SAMPLE_URN, { fails: true });
        void bq.run({ concurrency: 1 });
        await eventually(() => seen.of("failed").length === 2 * failingCount);

        // Each second retry is reported only when its wait of 30 s is over.
        await bq.publish(SAMPLE_URN, {});
        await seen.waitFor("handled");
        assert.equal(seen.of("retried").length, failingCount);

        await bq.stop();
        assert.deepEqual(seen.of("warning").filter(({ code }) => code === "delayCut"), []);
        await eventually(async () => assert.equal((await bq.size()).ready, failingCount));
      }),
    { ignore },
  );
}
