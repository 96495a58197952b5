/**
 * Tests the end of a snapshot (`transports/kafka/groups/snapshot.ts`) in a KIP-848 group.
 *
 * Since Kafka 4.3, the broker assigns such a group at intervals. A member that joins soon after an
 * assignment has no partitions until the next one.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { Consumer } from "@platformatic/kafka";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { bodyText } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { CLIENTS, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(
  ignore,
  () => startKafka({ own: true, conf: [["group.consumer.assignment.interval.ms", "5000"]] }),
);

for (const [name, optionsFor] of Object.entries(CLIENTS)) {
  test(
    `${name}: a snapshot that joins between two assignments waits for its partition`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        const bodies = ["first", "second"];
        await group.fixture.write(queue, bodies.map((value) => ({ value })));
        const transport = await group.open(optionsFor(broker()));
        const otherService = new Consumer({
          clientId: "other",
          groupId: group.groupId,
          bootstrapBrokers: [`127.0.0.1:${broker().port}`],
          groupProtocol: "consumer",
        });
        group.onClose(() => otherService.close(true));
        const stream = await otherService.consume({ topics: [await group.newQueue(1)] });
        stream.resume();
        await eventually(() => Boolean(otherService.assignments?.length));

        for (const body of bodies) {
          const snapshot = await group.subscribeTo(queue, { transport, snapshot: true });
          const deliveries = await snapshot.receive(1, 60_000);
          assert.deepEqual(deliveries.map(bodyText), [body]);
          await settleOne(snapshot, deliveries[0]!, { kind: "ack" });
          await snapshot.close();
        }
      }),
    // @platformatic/kafka keeps a timer for a while after it was closed.
    { ignore, sanitize: false },
  );
}
