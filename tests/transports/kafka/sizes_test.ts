/**
 * A failing message is counted alike whatever its size, through the retry tiers.
 *
 * @module
 */

import assert from "node:assert/strict";
import { text } from "../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { U } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

for (const size of [1_000, 200_000, 900_000]) {
  test(
    `a message of ${size} bytes that fails has attempts 1, 2, 3 and a record`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [50, 60], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 3 });
        const attempts: number[] = [];
        bq.handle(U, (_, ctx) => {
          attempts.push(ctx.attempt);
          throw new Error("fails");
        });
        await bq.publish(U, { pad: "x".repeat(size) });
        const stop = group.work(bq);
        await seen.waitFor(() => seen.of("deadLettered").length === 1);
        await stop();
        assert.deepEqual(attempts, [1, 2, 3]);
        assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [50, 60]);
        const [record] = await group.fixture.read(`${queue}.dlq`);
        const { attempts: counted, dead_letter } = JSON.parse(
          text(record!.value ?? new Uint8Array()),
        );
        assert.deepEqual([counted, dead_letter.attempts], [3, 3]);
      }),
    { ignore },
  );
}
