/**
 * Redriven dead letters stay removed when the broker expires offsets. This fails if a broker
 * ignores the retention time of a commit. It takes over a minute, the shortest retention there is.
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
  test(`Kafka ${version}: redriven dead letters outlast the offsets of a work topic`, async () => {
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
        await eventually(async () => (await bq.size(queue)).ready === 2, { timeoutMs: 180_000 });
        for (const topic of deadLetterTopics) assert.equal((await bq.size(topic)).ready, 0);
      });
    } finally {
      await broker.stop();
    }
  }, { ignore: await absentKafka({ version }), timeoutMs: 400_000, sanitize: false });
}
