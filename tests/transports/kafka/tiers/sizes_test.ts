/**
 * Tests that large messages are retried and dead-lettered like small ones
 * (`transports/kafka/tiers/` and `transports/kafka/publisher.ts`). By default, Kafka accepts a
 * batch of about 1 MB after compression.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { isTooLargeError } from "@bq/core/transport";
import { text } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
/** The default is 100 MiB, and a record of that size would block a slow machine for too long. */
const MAX_REQUEST_BYTES = 17 * 2 ** 20;
const conf = [["socket.request.max.bytes", `${MAX_REQUEST_BYTES}`]] as const;
const broker = brokerOfFile(ignore, () => startKafka({ conf }));

for (const size of [1_000, 200_000, 900_000]) {
  test(
    `a failing message of ${size} bytes is retried on both tiers, and dead-lettered after 3 attempts`,
    () =>
      withGroupFixture(broker(), { retryTiersMs: [50, 60], reinject: true }, async (group) => {
        const queue = await group.newQueue(1);
        const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 3 });
        const attempts: number[] = [];
        bq.handle(SAMPLE_URN, (_, ctx) => {
          attempts.push(ctx.attempt);
          throw new Error("fails");
        });
        await bq.publish(SAMPLE_URN, { pad: "x".repeat(size) });
        const stop = group.startWorker(bq);
        await seen.waitFor(() => seen.of("deadLettered").length === 1);
        await stop();
        assert.deepEqual(attempts, [1, 2, 3]);
        assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), [50, 60]);
        const [record] = await group.fixture.read(`${queue}.dlq`);
        const deadLetter = JSON.parse(
          text(record!.value ?? new Uint8Array()),
        );
        assert.equal(deadLetter.attempts, 3);
        assert.equal(deadLetter.dead_letter.attempts, 3);
      }),
    { ignore },
  );
}

test(
  "a message that fits only when compressed is retried, dead-lettered and redriven",
  () =>
    withGroupFixture(broker(), { retryTiersMs: [50], reinject: true }, async (group) => {
      const queue = await group.newQueue(1);
      const producer = await group.open({ compression: "gzip" });
      const body = new TextEncoder().encode(
        SAMPLE_BODY.replace('"id":7', `"pad":"${"x".repeat(1_500_000)}"`),
      );
      assert.deepEqual(await producer.publish(queue, [{ body }]), [{ status: "confirmed" }]);
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 2 });
      const attempts: number[] = [];
      bq.handle(SAMPLE_URN, (_, ctx) => {
        attempts.push(ctx.attempt);
        if (attempts.length <= 2) throw new Error("fails");
      });
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("deadLettered").length === 1);

      // The redriven message starts again at attempt 1, and succeeds.
      assert.equal((await redrive(bq, `${queue}.dlq`)).redriven, 1);
      await eventually(() => assert.equal(attempts.length, 3));
      await stop();
      assert.deepEqual(attempts, [1, 2, 1]);
      assert.deepEqual(seen.of("writeFailed"), []);
    }),
  { ignore },
);

test(
  "a record that unpacks past the broker's limit for a request is dead-lettered at the first try",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const producer = await group.open({ compression: "gzip" });
      const body = new TextEncoder().encode(
        SAMPLE_BODY.replace('"id":7', `"pad":"${"x".repeat(MAX_REQUEST_BYTES)}"`),
      );
      assert.deepEqual(await producer.publish(queue, [{ body }]), [{ status: "confirmed" }]);
      const { bq, seen } = group.client(queue, { deadLetter: true, limits: { maxBytes: 2 ** 20 } });
      bq.handle(SAMPLE_URN, () => {});
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("deadLettered").length + seen.of("writeFailed").length > 0);
      await stop();

      assert.deepEqual(seen.of("writeFailed"), []);
      assert.deepEqual(seen.of("deadLettered").map(({ reason }) => reason), ["poison"]);
    }),
  { ignore },
);

test(
  "if a dead-letter record is too large for its topic, the original body is written instead",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.configure([`${queue}.dlq`], { "max.message.bytes": "1000" });
      const { bq, seen } = group.client(queue, { deadLetter: true, maxAttempts: 1 });
      // The broker applies a new limit a moment later.
      const probe = { body: new Uint8Array(2_000) };
      const transport = await group.open();
      await eventually(async () =>
        isTooLargeError(Object((await transport.publish(`${queue}.dlq`, [probe]))[0]).error)
      );

      // The long, random error makes the dead-letter record too large even when compressed.
      bq.handle(SAMPLE_URN, () => {
        throw new Error(Array.from({ length: 100 }, () => crypto.randomUUID()).join());
      });
      await group.fixture.write(queue, [{ value: SAMPLE_BODY }]);
      const stop = group.startWorker(bq);
      await seen.waitFor(() => seen.of("deadLettered").length === 1);
      await stop();

      // Any earlier records are probes that the broker accepted.
      const { value, headers } = (await group.fixture.read(`${queue}.dlq`)).at(-1)!;
      assert.equal(text(value!), SAMPLE_BODY);
      assert.deepEqual(headers, []);
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    }),
  { ignore },
);
