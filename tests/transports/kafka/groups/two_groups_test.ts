/**
 * Several groups on one topic, and one group on several topics.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { uniqueName } from "../fixture.ts";
import { CLIENTS, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

for (const [name, optionsOf] of Object.entries(CLIENTS)) {
  test(
    `${name}: two services each succeed once, although one retries, dead-letters and redrives`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [50], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const billing = group.client(
          queue,
          { deadLetter: true, maxAttempts: 3 },
          group.transport(optionsOf(broker())),
        );
        const groupId = uniqueName("mail");
        const mail = group.clientOn(
          group.transport({ ...optionsOf(broker()), groupId, reinject: false }),
          { queue },
        );
        const attempts = { billing: [] as number[], mail: [] as number[] };
        billing.bq.handle(SAMPLE_URN, (_, ctx) => {
          assert.deepEqual(Object.keys(ctx.headers), []);
          if (attempts.billing.push(ctx.attempt) <= 3) throw new Error("fails");
        });
        mail.bq.handle(SAMPLE_URN, (_, ctx) => void attempts.mail.push(ctx.attempt));
        await billing.bq.publish(SAMPLE_URN, {});
        const stops = [group.startWorker(billing.bq), group.startWorker(mail.bq)];
        await billing.seen.waitFor(() => billing.seen.of("deadLettered").length === 1);
        await eventually(async () => await group.fixture.committed(groupId, queue) === 3n);
        assert.deepEqual(attempts, { billing: [1, 2, 3], mail: [1] });
        await redrive(billing.bq, `${queue}.dlq`);
        await eventually(() => attempts.billing.length === 4);
        await eventually(async () => await group.fixture.committed(groupId, queue) === 4n);
        for (const stop of stops) await stop();
        assert.deepEqual(attempts.mail, [1]);
        assert.deepEqual(
          { billing: billing.seen.of("handled").length, mail: mail.seen.of("handled").length },
          { billing: 1, mail: 1 },
        );
      }),
    { ignore, sanitize: name === "kafkajs" },
  );
}

test(
  "the members of one client on two topics do not disturb each other",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queues = [await group.newQueue(1), await group.newQueue(1)];
      const { bq, seen } = group.client(queues[0]!, { deadLetter: true });
      bq.handle(SAMPLE_URN, () => {});
      bq.run({ queues }).catch(() => {});
      for (let round = 1; round <= 3; round++) {
        for (const queue of queues) await bq.publish(SAMPLE_URN, {}, { queue });
        await seen.waitFor(() => seen.of("handled").length >= 2 * round);
      }
      assert.deepEqual([...seen.of("receiveFailed"), ...seen.of("disconnected")], []);
    }),
  { ignore },
);
