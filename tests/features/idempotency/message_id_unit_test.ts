/**
 * The option `messageId` of a publish, and `uuidFor`.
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

test("every way to publish writes the messageId, and an idempotent handler runs the message once", () => {
  const store = new MemoryStore();
  return withClient({ transport: memory({ store }) }, async ({ bq, transport, clock }) => {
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
    assert.deepEqual([...ids, ...written.map(({ meta }) => meta.id)], Array(8).fill(messageId));
    assert.equal(new Set(written.map(({ trace_id }) => trace_id)).size, 4);
    const runs: string[] = [];
    bq.use(idempotent(new InMemoryStore())).handle(URN, (_, ctx) => void runs.push(ctx.messageId));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(runs, [messageId]);
    assert.equal(await publishOnce(memory(), URN, {}, { messageId }), messageId);
  });
});

test("a messageId that a broker could not carry is refused, and nothing is sent", () =>
  withClient({}, async ({ bq }) => {
    for (const messageId of ["", " a", "a\n", "ü", "a".repeat(101), 7, null]) {
      await assert.rejects(bq.publish(URN, {}, { messageId: messageId as string }), {
        code: "invalid_option",
        message:
          /^Cannot set option 'messageId' to .*: it must be 1 to 100 visible ASCII characters/s,
      });
    }
    assert.equal((await bq.size()).ready, 0);
  }));

test("uuidFor() gives what uuid5 of Python gives in the URL namespace", async () => {
  assert.deepEqual(await Promise.all(["a", "größe:😀"].map(uuidFor)), [
    "e1407479-3136-56c0-9908-bb02fb0339e2",
    "b91bd0dd-86e2-5cdd-8f1a-909118057c13",
  ]);
  await assert.rejects(uuidFor(""), { code: "invalid_option" });
});
