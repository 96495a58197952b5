/**
 * Each message handled once: duplicates, a worker that died, and a failure.
 * Run it with: deno run examples/idempotency.ts
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";

const store = new InMemoryStore();
const bq = new BabelQueue(memory(), {
  queue: "orders",
  deadLetter: true,
  onEvent(event) {
    if (event.type === "deferred") console.log("deferred: another worker has the message");
  },
});
bq.use(idempotent(store, {
  ttlMs: 7 * 86_400_000,
  deferMs: 200,
  onDuplicate: (ctx) => console.log(`duplicate of ${ctx.urn}, acknowledged`),
}));

bq.handle("urn:babel:orders:created", (order, ctx) => {
  console.log(`order ${order["order_id"]}, attempt ${ctx.attempt}`);
  if (ctx.attempt === 1 && order["order_id"] === 7) throw new Error("not yet");
});

// The same message twice, as after a crash before the acknowledgement.
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
for await (const { body } of bq.peek("orders")) await bq.publishRaw("orders", body);
await bq.consume({ waitMs: 0 });

// A failure releases the message for its next attempt.
await bq.publish("urn:babel:orders:created", { order_id: 7 });
await bq.consume({ waitMs: 100 });

// Another worker claimed this one and died: its claim ends with its lease.
const id = await bq.publish("urn:babel:orders:created", { order_id: 1043 });
store.claim(id, "a worker that died", 500);
for (let handled = 0; handled === 0;) ({ handled } = await bq.consume({ waitMs: 300 }));

await bq.close();
