/**
 * Validates each payload against the JSON Schema for its URN (its message type), both when it is
 * published and before its handler runs.
 *
 * Run it with `deno run examples/schemas.ts`.
 *
 * @module
 */

import { BabelQueue, InvalidPayloadError, memory } from "@bq/core";
import { mapProvider, schema, validateSchema } from "@bq/core/schema";

const ORDER_SCHEMA = {
  type: "object",
  required: ["order_id"],
  properties: {
    order_id: { type: "integer", minimum: 1 },
    currency: { enum: ["EUR", "USD", "TRY"] },
    items: { type: "array", items: { type: "object", required: ["sku"] } },
  },
  additionalProperties: false,
};
const URN = "urn:babel:orders:created";

const bq = new BabelQueue(memory(), {
  queue: "orders",
  maxAttempts: 1,
  onEvent(event) {
    if (event.type === "failed") console.log(`failed: ${(event.error as Error).message}`);
    if (event.type === "deadLettered") console.log(`dead-lettered to '${event.deadLetterQueue}'`);
  },
});
bq.use(schema(mapProvider({ [URN]: ORDER_SCHEMA })));
bq.handle(URN, (order) => console.log(`handled: order ${order.order_id}`));

await bq.publish(URN, { order_id: 1042, currency: "EUR" });
for (const data of [{}, { order_id: "1042" }, { order_id: 1, items: [{ sku: "A" }, {}] }]) {
  try {
    await bq.publish(URN, data);
  } catch (error) {
    if (!(error instanceof InvalidPayloadError)) throw error;
    console.log(`refused: ${error.violation}`);
  }
}

// Simulate an invalid message from a producer that does not validate. The worker dead-letters it.
const foreign = { job: URN, trace_id: "t", data: { order_id: 0 }, meta: {}, attempts: 0 };
const json = JSON.stringify({ ...foreign, meta: { id: "m", schema_version: 1 } });
await bq.publishRaw("orders", new TextEncoder().encode(json));
await bq.consume({ waitMs: 0 });
await bq.close();

console.log(`by hand: ${validateSchema(ORDER_SCHEMA, { order_id: 1, currency: "GBP" })}`);
