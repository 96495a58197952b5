/**
 * Tests a definition that names its queue.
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
    const [rows, edge] = [new InMemoryOutboxStore(), new BabelPublisher(memory({ store }))];
    await bq.publish(Sync, {});
    await bq.publishMany([{ message: Sync, data: {} }]);
    await new Jobs(bq).publish(Sync, {});
    await edge.publish(Sync, {}).finally(() => edge.close());
    await new Outbox(bq, rows).publish(undefined, Sync, {});
    await new OutboxRelay(bq, rows).drain();
    await bq.schedule("sync", { everyMs: 60_000 }, Sync, {});
    bq.handle("urn:babel:users:created", (_, ctx) => ctx.publish(Sync, {}));
    await bq.publish("urn:babel:users:created", {});
    await Promise.all([bq.consume({ waitMs: 0 }), clock.advance(1_000)]);
    await bq.publish(Sync, {}, { queue: "sandbox" });
    const sizes = await Promise.all(["crm", "sandbox", "shop"].map((queue) => bq.size(queue)));
    assert.deepEqual(sizes.map(({ ready, delayed }) => ready + delayed), [7, 1, 0]);
  });
});

for (
  const [queues, warnings] of [[["sandbox"], ["unreadQueue"]], [["sandbox", "crm"], []]] as const
) {
  test(`its handler runs on any queue, and a run on ${queues} gives ${warnings.length} warnings`, () =>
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

test("a wrong queue or option of a definition is refused", () => {
  assert.throws(() => defineMessage(URN, z.object({}), { queue: "" }), /'queue'/);
  assert.throws(() => defineMessage(URN, z.object({}), { name: "crm" } as never), /'name'/);
});
