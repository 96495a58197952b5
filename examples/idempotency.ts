/**
 * Shows how the `idempotent` plugin handles each message once, despite a duplicate, a failed
 * attempt or a crashed worker. A worker _claims_ a message's id in a store before the handler runs,
 * and records the id as handled afterwards.
 *
 * Run it with `deno run examples/idempotency.ts`.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";

const store = new InMemoryStore();
const bq = new BabelQueue(memory(), {
  queue: "orders",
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

// 1. The same message arrives twice, as it would after a crash before the acknowledgement.
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
for await (const { body } of bq.peek("orders")) await bq.publishRaw("orders", body);
await bq.consume({ waitMs: 0 });

// 2. The first attempt fails. That releases the claim, so the retry can run.
await bq.publish("urn:babel:orders:created", { order_id: 7 });
await bq.consume({ waitMs: 100 });

// 3. Another worker claimed the message and crashed. The message is deferred until that claim's
// 500 ms lease expires, so keep consuming until it has been handled.
const id = await bq.publish("urn:babel:orders:created", { order_id: 1043 });
store.claim(id, "a worker that died", 500);
for (let handled = 0; handled === 0;) ({ handled } = await bq.consume({ waitMs: 300 }));

await bq.close();
