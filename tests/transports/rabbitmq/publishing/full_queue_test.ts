/**
 * Retries on a queue that is full.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent } from "@bq/core";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { assertRetriesInWorker } from "../../full_queue.ts";
import { withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

for (const type of ["classic", "quorum"]) {
  test(
    `a retry on a full ${type} queue waits in the worker, and not in a delay queue`,
    () =>
      withFixture(broker(), async ({ admin, queue, transport }) => {
        const limit = { "x-max-length": 4, "x-overflow": "reject-publish" };
        await admin.declare(queue, { "x-queue-type": type, ...limit });
        await admin.put(queue, SAMPLE_BODY);
        const other = JSON.parse(SAMPLE_BODY);
        other.meta.id = crypto.randomUUID();
        const fill = async (): Promise<void> => {
          while ((await admin.count(queue))! < 4) {
            await admin.put(queue, JSON.stringify(other)).catch(() => {});
          }
        };
        await assertRetriesInWorker(transport(), queue, undefined, fill);
      }),
    { ignore },
  );
}

test(
  "on a nearly full queue, a message without a handler is released, and no write fails",
  () =>
    withFixture(broker(), async ({ admin, queue, transport }) => {
      await admin.declare(queue, { "x-max-length": 100 });
      for (let n = 0; n < 95; n++) await admin.put(queue, SAMPLE_BODY);
      const events: BabelQueueEvent[] = [];
      const bq = new BabelQueue(transport(), {
        queue,
        deadLetter: true,
        prefetch: 1,
        onUnknownUrn: "release",
        unknownUrnReleaseDelayMs: 30_000,
        onEvent: (event) => void events.push(event),
      });
      const running = bq.handle("urn:babel:other:thing", () => {}).run();
      try {
        await eventually(() => events.filter(({ type }) => type === "released").length === 95);
      } finally {
        await bq.close();
        await running;
      }
      assert.deepEqual(events.filter(({ level }) => level === "error"), []);
    }),
  { ignore },
);
