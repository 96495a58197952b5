/**
 * Typed and checked messages from the schemas of a registry: see examples/contracts/, `deno task contracts`.
 * Run it with: deno run examples/contracts.ts
 *
 * @module
 */

import { BabelQueue, defineMessage, InvalidPayloadError, memory } from "@bq/core";
import { registryFiles } from "@bq/core/schema";
import { z } from "zod";
import { OrdersCreated } from "./contracts/contracts.ts";

const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });

bq.handle(OrdersCreated, (order) => {
  // All typed: `items` may be missing, `quantity` too.
  const count = (order.items ?? []).reduce((sum, { quantity = 1 }) => sum + quantity, 0);
  console.log(`order ${order.order_id} in ${order.currency}: ${count} pieces`);
});

await bq.publish(OrdersCreated, {
  order_id: 1042,
  currency: "EUR",
  items: [{ sku: "A-1", quantity: 2 }, { sku: "A-2" }],
});
await bq.consume({ waitMs: 0 });

try {
  await bq.publish(OrdersCreated, { order_id: 0, currency: "EUR" });
} catch (error) {
  if (!(error instanceof InvalidPayloadError)) throw error;
  console.log(`refused: ${error.violation}`);
}
await bq.close();

// And back: a definition becomes the files of a registry for services in other languages.
const UsersCreated = defineMessage(
  "urn:babel:users:created",
  z.object({
    user_id: z.int(),
    email: z.string().min(3).meta({ "x-gdpr-sensitive": "contact" }),
  }),
);
for (const [name, text] of registryFiles([UsersCreated])) console.log(`${name}: ${text}`);
