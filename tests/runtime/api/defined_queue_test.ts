/**
 * Tests the `queue` option of `defineMessage()` (`runtime/api/message.ts`), which sets the default
 * queue for publishing that message.
 *
 * @module
 * @level unit
 * @portable long
 */

import { defineMessage, memory, MemoryStore } from "@bq/core";
import { BabelPublisher } from "@bq/core/edge";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import assert from "node:assert/strict";
import { z } from "zod";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const Sync = defineMessage(URN, z.object({}), { queue: "crm" });

test("every way to publish a definition uses its queue, unless the call names another", () => {
  const store = new MemoryStore();
  return withClient({ companion: true, transport: memory({ store }) }, async ({ bq, clock }) => {
    const outboxStore = new InMemoryOutboxStore();
    const edge = new BabelPublisher(memory({ store }));

    // Seven ways to publish: publish(), publishMany(), a job, the edge publisher, the outbox,
    // a schedule and ctx.publish().
    await bq.publish(Sync, {});
    await bq.publishMany([{ message: Sync, data: {} }]);
    await new Jobs(bq).publish(Sync, {});
    await edge.publish(Sync, {}).finally(() => edge.close());
    await new Outbox(bq, outboxStore).publish(undefined, Sync, {});
    await new OutboxRelay(bq, outboxStore).drain();
    await bq.schedule("sync", { everyMs: 60_000 }, Sync, {});
    bq.handle("urn:babel:users:created", (_, ctx) => ctx.publish(Sync, {}));
    await bq.publish("urn:babel:users:created", {});
    await Promise.all([bq.consume({ waitMs: 0 }), clock.advance(1_000)]);

    // The call's queue overrides the definition's. Nothing goes to `shop`, the client's queue.
    await bq.publish(Sync, {}, { queue: "sandbox" });
    const sizes = await Promise.all(["crm", "sandbox", "shop"].map((queue) => bq.size(queue)));
    const [crm, sandbox, shop] = sizes.map(({ ready, delayed }) => ready + delayed);
    assert.deepEqual({ crm, sandbox, shop }, { crm: 7, sandbox: 1, shop: 0 });
  });
});

const RUNS = [
  { what: "warns if it omits", queues: ["sandbox"], warnings: ["unreadQueue"] },
  { what: "does not warn if it includes", queues: ["sandbox", "crm"], warnings: [] },
];

for (const { what, queues, warnings } of RUNS) {
  test(`run() handles a definition on another queue, and ${what} the definition's queue`, () =>
    withClient({ deadLetter: true }, async ({ bq, clock, seen }) => {
      bq.handle(Sync, () => {});
      await bq.publish(Sync, {}, { queue: "sandbox" });
      void bq.run({ queues });
      await clock.advance(0);
      assert.deepEqual({
        handled: seen.of("handled").length,
        warnings: seen.of("warning").map(({ code }) => code),
      }, {
        handled: 1,
        warnings,
      });
    }));
}

test("defineMessage() throws for an empty queue name or an unknown option", () => {
  assert.throws(() => defineMessage(URN, z.object({}), { queue: "" }), /'queue'/);
  assert.throws(() => defineMessage(URN, z.object({}), { name: "crm" } as never), /'name'/);
});
