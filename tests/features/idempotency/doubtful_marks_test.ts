/**
 * Tests handlers that return after their timeout, on every store
 * (`features/idempotency/doubtful_marks.ts`). If such a handler has read `ctx.signal`, it may have
 * stopped early, and its mark is _doubtful_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type HandlerContext, memory } from "@bq/core";
import { type ClaimingStore, idempotent, InMemoryStore } from "@bq/core/idempotency";
import { otel } from "@bq/core/otel";
import { redrive } from "@bq/core/redrive";
import { fakeClock } from "@bq/core/testing";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { storesOfFile } from "./stores.ts";

const TIMEOUT_MS = 60_000;

/** Runs the message `a` past its timeout, and lets its handler return. Its retry is then due. */
async function returnAfterTimeout(store: ClaimingStore, firstStep: (ctx: HandlerContext) => void) {
  const clock = fakeClock();
  const options = { clock, queue: "shop", deadLetter: true, handlerTimeoutMs: TIMEOUT_MS };
  const bq = new BabelQueue(memory(), { ...options, onEvent() {} });
  const [started, mayReturn, marked] = [1, 2, 3].map(() => Promise.withResolvers<void>());
  let runs = 0;
  bq.use({ name: "observer", handle: (_, next) => next().finally(marked!.resolve) });
  bq.use(otel()).use(idempotent(store, { key: () => "order-7" }));
  bq.handle(URN, async (_, ctx) => {
    if (++runs > 1) return;
    firstStep(ctx);
    started!.resolve();
    await mayReturn!.promise;
  });
  await bq.publish(URN, {}, { messageId: "a" });
  const consuming = bq.consume({ waitMs: 0, maxMessages: 1 });
  await started!.promise;
  await clock.advance(TIMEOUT_MS + 1);
  mayReturn!.resolve();
  await Promise.all([marked!.promise, consuming]);
  await clock.advance(TIMEOUT_MS);
  const consume = async () => {
    const { deadLettered } = await bq.consume({ waitMs: 0 });
    return { runs, deadLettered };
  };
  return { bq, consume };
}

for (const { name, ignore, open } of await storesOfFile()) {
  test(
    `${name}: under a doubtful mark, only the redrive of the first dead letter runs`,
    async () => {
      const { store, close } = await open();
      const { bq, consume } = await returnAfterTimeout(store, (ctx) => ctx.signal.throwIfAborted());
      try {
        assert.deepEqual(await consume(), { runs: 1, deadLettered: 1 });

        await bq.publish(URN, {}, { messageId: "duplicate" });
        assert.deepEqual(await consume(), { runs: 1, deadLettered: 1 });

        // The first dead letter runs, and writes an ordinary mark, by which the second is skipped.
        await redrive(bq, "shop.dlq");
        assert.deepEqual(await consume(), { runs: 2, deadLettered: 0 });
      } finally {
        await bq.close();
        await close();
      }
    },
    { ignore },
  );
}

test("the retry of a late handler that never read its signal is skipped", async () => {
  const { bq, consume } = await returnAfterTimeout(new InMemoryStore(), () => {});
  assert.equal((await bq.size()).ready, 1);
  assert.deepEqual(await consume(), { runs: 1, deadLettered: 0 });
  await bq.close();
});
