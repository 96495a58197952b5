/**
 * Tests `sqsLambda()` with its default options (`transports/sqs/lambda/deletion.ts`).
 *
 * Lambda's default trigger deletes the whole batch if the function returns, and nothing if it
 * throws.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RetryAfterError } from "@bq/core";
import { sqsLambda, type SqsRecord } from "@bq/sqs";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { ACCOUNT } from "../../fixtures/brokers/sqs.ts";
import { envelope, URN, withClient } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());
const ARN_PREFIX = `arn:aws:sqs:us-east-1:${ACCOUNT}:`;

function record(n: number, queue: string = "orders"): SqsRecord {
  return {
    messageId: `${n}`,
    receiptHandle: `receipt-${n}`,
    body: envelope({ data: `{"n":${n}}` }),
    eventSourceARN: ARN_PREFIX + queue,
  };
}

test(
  "if a message fails, sqsLambda() delays its retry, deletes the others, and throws",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { peer, queue } = fixture;
      const { bq } = fixture.client();
      bq.handle(URN, ({ n }) => n === 2 ? Promise.reject(new RetryAfterError(1_000)) : undefined);
      for (const n of [1, 2, 3]) await bq.publish(URN, { n });
      const messages = await peer.receive(queue, 3, 3_600);
      const Records = messages.map(({ Body, ReceiptHandle }, index) => ({
        ...record(index, queue),
        body: Body,
        receiptHandle: ReceiptHandle,
      }));

      await assert.rejects(
        sqsLambda(bq)({ Records }),
        /1 of 3 messages must stay on the queue.*'reportBatchItemFailures: true'/,
      );

      // Without its retry delay, the message would stay hidden for an hour.
      const retry = await eventually(() => fixture.take());
      assert.deepEqual(JSON.parse(retry.Body).data, { n: 2 });
      const { ready, inFlight } = await bq.size();
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
    }),
  { ignore },
);

test(
  "if no message fails, sqsLambda() returns and sends no request",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client();
      bq.handle(URN, () => {});
      const response = await sqsLambda(bq)({ Records: [record(1, fixture.queue)] });
      assert.deepEqual(response, { batchItemFailures: [] });
      assert.deepEqual(fixture.calls, []);
    }),
  { ignore },
);

test("if the finished messages cannot be deleted, sqsLambda() throws, and says that they may run again", () =>
  withClient({}, async ({ bq }) => {
    bq.handle(URN, ({ n }) => n === 2 ? Promise.reject(new Error("no")) : undefined);
    await assert.rejects(
      sqsLambda(bq)({ Records: [record(1), record(2)] }),
      /may run again \(the sqs\(\) transport is required\)/,
    );
  }));
