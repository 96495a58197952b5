/**
 * Tests two groups on one topic, and one group on two topics.
 *
 * A retry or a redrive writes a _copy_ to the topic that every group reads. A header names the
 * group that the copy is for, and the other groups skip it (`transports/kafka/tiers/copy_for.ts`).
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
    `${name}: one group's retries and redrive do not repeat the message in another group`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [50], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const billing = group.client(
          queue,
          { deadLetter: true, maxAttempts: 3 },
          group.transport(optionsOf(broker())),
        );
        const mailGroupId = uniqueName("mail");
        const mail = group.clientOn(
          group.transport({ ...optionsOf(broker()), groupId: mailGroupId, reinject: false }),
          { queue },
        );
        const attempts = { billing: [] as number[], mail: [] as number[] };
        billing.bq.handle(SAMPLE_URN, (_, ctx) => {
          assert.deepEqual(Object.keys(ctx.headers), []);
          attempts.billing.push(ctx.attempt);
          if (attempts.billing.length <= 3) throw new Error("fails");
        });
        mail.bq.handle(SAMPLE_URN, (_, ctx) => void attempts.mail.push(ctx.attempt));

        // Billing fails three times, so the topic gets the original and two copies.
        await billing.bq.publish(SAMPLE_URN, {});
        const stops = [group.startWorker(billing.bq), group.startWorker(mail.bq)];
        await billing.seen.waitFor(() => billing.seen.of("deadLettered").length === 1);
        await eventually(async () =>
          assert.equal(await group.fixture.committed(mailGroupId, queue), 3n)
        );
        assert.deepEqual(attempts, { billing: [1, 2, 3], mail: [1] });

        // The redrive adds a fourth record, on which billing succeeds.
        await redrive(billing.bq, `${queue}.dlq`);
        await eventually(() => assert.equal(attempts.billing.length, 4));
        await eventually(async () =>
          assert.equal(await group.fixture.committed(mailGroupId, queue), 4n)
        );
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
  "a worker on two topics handles both without a receive failure or a disconnect",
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
      assert.deepEqual(seen.of("receiveFailed"), []);
      assert.deepEqual(seen.of("disconnected"), []);
    }),
  { ignore },
);
