/**
 * Tests which queue name the worker uses if a message's `meta.queue` differs from the queue that
 * delivered it (`runtime/delivery/decide.ts` and `runtime/delivery/handler.ts`).
 *
 * The _source queue_, from which every test receives, is `shop`. The test bodies have `billing` as
 * their `meta.queue`. Most clients here have a third queue, `home`, as their default.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { inject } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  DEFAULT_BODY,
  envelope,
  META,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";

/** Asserts that `body` is dead-lettered to `shop.dlq`, and returns its `dead_letter` member. */
async function assertDeadLettered(
  body: string,
  options: BabelQueueOptions = {},
): Promise<Record<string, unknown>> {
  let deadLetter: unknown;
  await withClient(
    { queue: "home", maxAttempts: 1, deadLetter: true, ...options },
    async ({ bq, transport, clock }) => {
      bq.handle(URN, () => {
        throw new Error("boom");
      });
      await inject(bq, "shop", body);
      const counts = await advanceUntilSettled(bq.consume({ queue: "shop", waitMs: 0 }), clock);
      assert.equal(counts.deadLettered, 1);
      const records = await queuedBodies(transport, "shop.dlq");
      assert.equal(records.length, 1);
      assert.equal((await queuedBodies(transport, "billing.dlq")).length, 0);
      deadLetter = parseBody(records[0]).dead_letter;
    },
  );
  return deadLetter as Record<string, unknown>;
}

const UNKNOWN_URN_BODY = envelope({ job: '"urn:babel:unknown"' });

const DEAD_LETTERS: readonly {
  what: string;
  body: string;
  options?: BabelQueueOptions;
  reason: string;
  originalQueue: string;
}[] = [
  { what: "a failed message", body: DEFAULT_BODY, reason: "failed", originalQueue: "billing" },
  {
    what: "an unknown URN",
    body: UNKNOWN_URN_BODY,
    reason: "unknown_urn",
    originalQueue: "billing",
  },
  {
    what: "an unknown URN with onUnknownUrn 'dead_letter'",
    body: UNKNOWN_URN_BODY,
    options: { onUnknownUrn: "dead_letter" },
    reason: "unknown_urn",
    originalQueue: "billing",
  },
  // The worker trusts nothing in a poison body, including its `meta.queue`.
  {
    what: "a poison body",
    body: envelope({ data: "[]" }),
    reason: "poison",
    originalQueue: "shop",
  },
];

for (const { what, body, options, reason, originalQueue } of DEAD_LETTERS) {
  test(`${what} is dead-lettered to shop.dlq, with original_queue '${originalQueue}'`, async () => {
    const deadLetter = await assertDeadLettered(body, options);
    assert.equal(deadLetter.reason, reason);
    assert.equal(deadLetter.original_queue, originalQueue);
  });
}

for (const queue of ['""', '" \\t"', "null"]) {
  test(`a dead letter's original_queue is the source queue if meta.queue is ${queue}`, async () => {
    const meta = META.replace('"billing"', queue);
    const { original_queue } = await assertDeadLettered(envelope({ meta }));
    assert.equal(original_queue, "shop");
  });
}

test("routing, ctx.queue and the handled event use the source queue", async () => {
  await withClient({ queue: "home" }, async ({ bq, clock, seen }) => {
    const calls: { handlerQueue: string; ctxQueue: string }[] = [];
    for (const queue of ["shop", "billing"]) {
      bq.handle(URN, (_, ctx) => void calls.push({ handlerQueue: queue, ctxQueue: ctx.queue }), {
        queue,
      });
    }
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ queue: "shop", waitMs: 0 }), clock);
    assert.deepEqual(calls, [{ handlerQueue: "shop", ctxQueue: "shop" }]);
    assert.deepEqual(seen.of("handled").map(({ queue }) => queue), ["shop"]);
  });
});

test("a message has an unknown URN if its only handler is bound to its meta.queue", async () => {
  await withClient({ onUnknownUrn: "delete" }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => assert.fail("the handler for 'billing' was called"), { queue: "billing" });
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen.of("unknown_urn").map(({ queue }) => queue), ["shop"]);
  });
});

test("ctx.publish() without a queue publishes to the client's default queue", async () => {
  await withClient({ queue: "home" }, async ({ bq, transport, clock }) => {
    bq.handle(URN, (_, ctx) => ctx.publish("urn:babel:next", {}));
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ queue: "shop", waitMs: 0 }), clock);
    const [next] = await queuedBodies(transport, "home");
    assert.equal((parseBody(next).meta as { queue: string }).queue, "home");
    for (const queue of ["shop", "billing"]) {
      assert.deepEqual(await queuedBodies(transport, queue), [], queue);
    }
  });
});

test("a retry stays on the source queue, and keeps its meta", async () => {
  await withClient({ queue: "home", maxAttempts: 2 }, async ({ bq, transport, clock }) => {
    bq.handle(URN, () => {
      throw new Error("boom");
    });
    await inject(bq, "shop", DEFAULT_BODY);
    await advanceUntilSettled(bq.consume({ queue: "shop", maxMessages: 1, waitMs: 0 }), clock);
    assert.deepEqual(await queuedBodies(transport, "shop"), [envelope({ attempts: "1" })]);
  });
});
