/**
 * A pushed batch answers only after its pause has reached the shared store of a rate limit.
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

/** A client whose handler meets a 429 for one tenant, and the failures of its store. */
function clientOf(keyOnly: boolean, pause: () => Promise<void>) {
  const failures: string[] = [];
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
      if (event.type === "rateLimitStoreFailed") failures.push(String(event.error));
    },
  });
  bq.handle(URN, ({ tenant }) => {
    if (tenant === "limited") throw new RateLimitError(600_000, { keyOnly });
  });
  return { bq, failures };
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
  sqsLambda: (bq: BabelQueue) => sqsLambda(bq)({ Records: [RECORD] }),
};

for (const [name, receive] of Object.entries(RECEIVERS)) {
  for (const scope of ["queue", "key"]) {
    test(`${name}() answers after a distant store has taken the pause of a ${scope}`, async () => {
      let isStored = false;
      const { bq, failures } = clientOf(scope === "key", async () => {
        await new Promise((resolve) => setTimeout(resolve, 50));
        isStored = true;
      });
      await receive(bq);
      assert.deepEqual({ isStored, failures }, { isStored: true, failures: [] });
      await bq.close();
    });
  }
}

for (
  const [fault, pause, cause] of [
    ["never confirms", () => new Promise<void>(() => {}), /did not confirm a pause/],
    ["refuses", () => Promise.reject(new Error("out of memory")), /out of memory/],
  ] as const
) {
  test(`a store that ${fault} a pause is reported once, and the message is retried`, async () => {
    const { bq, failures } = clientOf(true, pause);
    const [result] = await receiveMessages(bq, [{ body: LIMITED }]);
    assert.equal(result?.status, "retry");
    await receiveMessages(bq, [{ body: HEALTHY }]);
    assert.equal(failures.length, 1);
    assert.match(failures[0]!, cause);
    await bq.close();
  });
}
