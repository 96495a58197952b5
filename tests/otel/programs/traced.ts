/**
 * Publishes and handles two messages with the `otel()` plugin. The second message is retried once.
 * The program registers no provider, because `deno_test.ts` enables Deno's own.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { otel } from "@bq/core/otel";

const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
bq.use(otel({ detail: "all" }));
bq.handle("urn:babel:orders:created", () => {});
bq.handle("urn:babel:orders:paid", (_, ctx) => {
  if (ctx.attempt === 1) throw new Error("not yet");
});
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
await bq.publish("urn:babel:orders:paid", { order_id: 1042 });
await bq.consume({ waitMs: 0 });
await bq.consume({ waitMs: 0 });
await bq.close();
console.log("done");
