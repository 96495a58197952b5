/**
 * Tests a topic that is deleted and recreated after a worker has rejoined its group
 * (`transports/kafka/clients/platformatic/consumer.ts`). The worker is at offset 10, which is
 * beyond the end of a _shorter_ new log, but valid in a _longer_ one.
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

for (const { log, count } of [{ log: "shorter", count: 5 }, { log: "longer", count: 15 }]) {
  test(
    `@platformatic/kafka: a worker that has rejoined handles every record of a recreated topic with a ${log} log`,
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
        await eventually(async () =>
          assert.equal(await group.fixture.committed(group.groupId, queue), 10n)
        );

        // A member on another topic makes the worker rejoin. The worker keeps its partition.
        await group.subscribeTo(await group.newQueue(1));
        await group.fixture.remove(queue);
        await group.fixture.createQueueTopics([queue], { partitions: 1 });
        await write(numbersFrom(100, count));
        await eventually(() => assert.deepEqual(handled.slice(10), numbersFrom(100, count)));
      }),
    // The client keeps a timer for a while after it was closed.
    // `exit_test.ts` shows that the process still exits.
    { ignore, sanitize: false },
  );
}
