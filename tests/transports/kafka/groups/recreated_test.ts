/**
 * A topic that is deleted and made again under a worker that has rejoined its group.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { platformaticClient } from "@bq/kafka";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

function numbersFrom(first: number, length: number): number[] {
  return Array.from({ length }, (_, n) => first + n);
}

for (const [log, count] of [["shorter", 5], ["longer", 15]] as const) {
  test(
    `@platformatic/kafka: a worker that has rejoined takes all of a recreated topic with a ${log} log`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        const write = (numbers: readonly number[]): Promise<void> =>
          group.fixture.write(
            queue,
            numbers.map((n) => ({ value: SAMPLE_BODY.replace('"id":7', `"id":${n}`) })),
          );
        const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
        const { bq } = group.client(queue, {}, group.transport({ client }));
        const handled: number[] = [];
        bq.handle(SAMPLE_URN, ({ id }) => void handled.push(Number(id)));
        await write(numbersFrom(0, 10));
        group.startWorker(bq);
        await eventually(async () => await group.fixture.committed(group.groupId, queue) === 10n);
        // A member on another topic makes the worker join again, and leaves it its partition.
        await group.subscribeTo(await group.newQueue(1));
        await group.fixture.remove(queue);
        await group.fixture.createQueueTopics([queue], { partitions: 1 });
        await write(numbersFrom(100, count));
        await eventually(() => assert.deepEqual(handled.slice(10), numbersFrom(100, count)));
      }),
    // The client keeps a timer for a while after it was closed. `exit_test.ts` shows that the process ends.
    { ignore, sanitize: false },
  );
}
