/**
 * Tests delayed retries and releases on a queue near its `x-max-length`
 * (`transports/rabbitmq/publishing/length_limit.ts`).
 *
 * If a queue is full when a delayed message is due, RabbitMQ waits minutes before it tries again.
 * So the worker keeps a retry itself once the queue has reached three quarters of its limit.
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
        // The handler fails only the first message id that it sees, so the filler succeeds.
        const filler = JSON.parse(SAMPLE_BODY);
        filler.meta.id = crypto.randomUUID();
        const fill = async (): Promise<void> => {
          while ((await admin.count(queue))! < 4) {
            await admin.put(queue, JSON.stringify(filler)).catch(() => {});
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
        await eventually(() =>
          assert.equal(events.filter(({ type }) => type === "released").length, 95)
        );
      } finally {
        await bq.close();
        await running;
      }
      assert.deepEqual(events.filter(({ level }) => level === "error"), []);
    }),
  { ignore },
);
