/**
 * Tests the publish option `messageId` (`runtime/api/publish_options.ts`), and `uuidFor`, which
 * derives such an id from a name (`features/idempotency/uuid_for.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import { memory, MemoryStore } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { idempotent, InMemoryStore, uuidFor } from "@bq/core/idempotency";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import assert from "node:assert/strict";
import { advanceUntilSettled, queuedBodies, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("every publish method uses the given messageId, so an idempotent handler runs only once", () => {
  const store = new MemoryStore();
  return withClient({ transport: memory({ store }) }, async ({ bq, transport, clock }) => {
    // The quotes and the backslash must be escaped in JSON.
    const messageId = 'order:"7"\\1';
    const outbox = new InMemoryOutboxStore();
    const ids = [await bq.publish(URN, {}, { messageId })];
    bq.use({ name: "changes the body", publish: (_, next) => next({ data: { n: 1 } }) });
    ids.push(
      await bq.publish(URN, {}, { messageId }),
      ...await bq.publishMany([{ message: URN, data: {}, messageId }]),
      await new Outbox(bq, outbox).publish(null, URN, {}, { messageId }),
    );
    await new OutboxRelay(bq, outbox).flush();
    const written = (await queuedBodies(transport, "shop")).map((body) => JSON.parse(body));
    assert.deepEqual(ids, Array(4).fill(messageId));
    assert.deepEqual(written.map(({ meta }) => meta.id), Array(4).fill(messageId));
    // The four messages share an id, but each starts its own trace.
    assert.equal(new Set(written.map(({ trace_id }) => trace_id)).size, 4);

    const runs: string[] = [];
    bq.use(idempotent(new InMemoryStore())).handle(URN, (_, ctx) => void runs.push(ctx.messageId));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(runs, [messageId]);

    assert.equal(await publishOnce(memory(), URN, {}, { messageId }), messageId);
  });
});

for (
  const { what, messageId } of [
    { what: "is empty", messageId: "" },
    { what: "contains a space", messageId: " a" },
    { what: "contains a newline", messageId: "a\n" },
    { what: "is not ASCII", messageId: "ü" },
    { what: "is longer than 100 characters", messageId: "a".repeat(101) },
    { what: "is a number", messageId: 7 },
    { what: "is null", messageId: null },
  ]
) {
  test(`publish() rejects a messageId that ${what}, and sends nothing`, () =>
    withClient({}, async ({ bq }) => {
      await assert.rejects(bq.publish(URN, {}, { messageId: messageId as string }), {
        code: "invalid_option",
        message:
          /^Cannot set option 'messageId' to .*: it must be 1 to 100 visible ASCII characters/s,
      });
      assert.equal((await bq.size()).ready, 0);
    }));
}

test("uuidFor() returns the same UUID as Python's uuid5 in the URL namespace", async () => {
  assert.deepEqual(await Promise.all(["a", "größe:😀"].map(uuidFor)), [
    "e1407479-3136-56c0-9908-bb02fb0339e2",
    "b91bd0dd-86e2-5cdd-8f1a-909118057c13",
  ]);
});

test("uuidFor() rejects an empty name", async () => {
  await assert.rejects(uuidFor(""), { code: "invalid_option" });
});
