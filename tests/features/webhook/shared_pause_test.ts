/**
 * Tests that a pushed batch resolves only after its pause has reached the rate limit's shared store
 * (`features/webhook/messages.ts`, `runtime/flow/gate.ts`).
 *
 * A handler starts a _pause_ by throwing `RateLimitError`. It applies to the whole queue or, with
 * `keyOnly`, to the message's rate limit key.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, RateLimitError } from "@bq/core";
import { receiveMessages } from "@bq/core/webhook";
import { sqsLambda } from "@bq/sqs";
import { envelope, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const LIMITED = envelope({ data: '{"tenant":"limited"}' });
const HEALTHY = envelope({ data: '{"tenant":"healthy"}' });

/** Creates a client that pauses at the tenant "limited". `pause` is the store's method. */
function setUp({ keyOnly, pause }: { keyOnly: boolean; pause: () => Promise<void> }) {
  const storeFailures: string[] = [];
  const bq = new BabelQueue(memory(), {
    rateLimit: {
      max: 100,
      perMs: 1_000,
      store: {
        take: (_, { count }) => Promise.resolve({ taken: count, left: 9, waitMs: 0 }),
        pause,
      },
      ...(keyOnly && { key: ({ data }) => String(data.tenant) }),
    },
    onEvent(event) {
      if (event.type === "rateLimitStoreFailed") storeFailures.push(String(event.error));
    },
  });
  bq.handle(URN, ({ tenant }) => {
    if (tenant === "limited") throw new RateLimitError(600_000, { keyOnly });
  });
  return { bq, storeFailures };
}

const RECORD = {
  messageId: "1",
  receiptHandle: "receipt",
  body: LIMITED,
  eventSource: "aws:sqs",
  eventSourceARN: "arn:aws:sqs:eu-central-1:123456789012:orders",
};
const RECEIVERS = {
  receiveMessages: (bq: BabelQueue) => receiveMessages(bq, [{ body: LIMITED }]),
  sqsLambda: (bq: BabelQueue) =>
    sqsLambda(bq, { reportBatchItemFailures: true })({ Records: [RECORD] }),
};

for (const [name, receive] of Object.entries(RECEIVERS)) {
  for (const scope of ["queue", "key"]) {
    test(`${name}() resolves only after a slow store has saved a ${scope}'s pause`, async () => {
      let isStored = false;
      const { bq, storeFailures } = setUp({
        keyOnly: scope === "key",
        async pause() {
          await new Promise((resolve) => setTimeout(resolve, 50));
          isStored = true;
        },
      });
      await receive(bq);
      assert.deepEqual({ isStored, storeFailures }, { isStored: true, storeFailures: [] });
      await bq.close();
    });
  }
}

const STORE_FAULTS = [
  {
    fault: "never confirms",
    pause: () => new Promise<void>(() => {}),
    cause: /did not confirm a pause/,
  },
  {
    fault: "refuses",
    pause: () => Promise.reject(new Error("out of memory")),
    cause: /out of memory/,
  },
];

for (const { fault, pause, cause } of STORE_FAULTS) {
  test(`a store that ${fault} a pause is reported once, and the message is retried`, async () => {
    const { bq, storeFailures } = setUp({ keyOnly: true, pause });
    const [result] = await receiveMessages(bq, [{ body: LIMITED }]);
    assert.equal(result?.status, "retry");

    // A later batch must not report the same failure again.
    await receiveMessages(bq, [{ body: HEALTHY }]);
    assert.equal(storeFailures.length, 1);
    assert.match(storeFailures[0]!, cause);
    await bq.close();
  });
}
