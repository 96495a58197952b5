/**
 * Tests that redriven dead letters stay removed when the broker expires offsets
 * (`transports/kafka/groups/offset_retention.ts`). This fails if a broker ignores a commit's
 * retention time. It takes over a minute, which is the shortest retention that Kafka allows.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { CLIENTS, withGroupFixture } from "../group_fixture.ts";

const conf = Object.entries({
  "offsets.retention.minutes": "1",
  "offsets.retention.check.interval.ms": "500",
});

for (const version of ["3.9.2", "4.4.0"] as const) {
  test(
    `Kafka ${version}: redriven dead letters stay removed after a worker's offsets expire`,
    async () => {
      const broker = await startKafka({ version, conf });
      try {
        await withGroupFixture(broker, {}, async (group) => {
          const queue = await group.newQueue(1);
          const deadLetterTopics: string[] = [];
          for (const optionsOf of Object.values(CLIENTS)) {
            const topic = `${await group.newQueue(1)}.dlq`;
            deadLetterTopics.push(topic);
            await group.fixture.write(topic, [{ value: SAMPLE_BODY }]);
            const tool = group.client(queue, {}, group.transport(optionsOf(broker)));
            await redrive(tool.bq, topic, { toQueue: queue });
          }

          // This commit is the newest, so its expiry shows that the others were due too.
          const { bq } = group.client(queue);
          await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: 2, waitMs: 60_000 });
          assert.equal((await bq.size(queue)).ready, 0);

          // When the worker's commit expires, its two messages count as ready again.
          await eventually(async () => assert.equal((await bq.size(queue)).ready, 2), {
            timeoutMs: 180_000,
          });
          for (const topic of deadLetterTopics) assert.equal((await bq.size(topic)).ready, 0);
        });
      } finally {
        await broker.stop();
      }
    },
    { ignore: await absentKafka({ version }), timeoutMs: 400_000, sanitize: false },
  );
}
