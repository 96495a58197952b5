/**
 * Publishes and handles typed, validated messages whose definitions come from a schema registry.
 * `deno task contracts` generates the definitions from the registry in `examples/contracts/`.
 *
 * Run it with `deno run examples/contracts.ts`.
 *
 * @module
 */

import { BabelQueue, defineMessage, InvalidPayloadError, memory } from "@bq/core";
import { registryFiles } from "@bq/core/schema";
import { z } from "zod";
import { OrdersCreated } from "./contracts/contracts.ts";

const bq = new BabelQueue(memory(), { queue: "orders" });

bq.handle(OrdersCreated, (order) => {
  // The type of `order` comes from the schema, in which `items` and `quantity` are optional.
  const count = (order.items ?? []).reduce((sum, { quantity = 1 }) => sum + quantity, 0);
  console.log(`order ${order.order_id} in ${order.currency}: ${count} pieces`);
});

await bq.publish(OrdersCreated, {
  order_id: 1042,
  currency: "EUR",
  items: [{ sku: "A-1", quantity: 2 }, { sku: "A-2" }],
});
await bq.consume({ waitMs: 0 });

// The schema requires an `order_id` of at least 1, so this publish is rejected.
try {
  await bq.publish(OrdersCreated, { order_id: 0, currency: "EUR" });
} catch (error) {
  if (!(error instanceof InvalidPayloadError)) throw error;
  console.log(`refused: ${error.violation}`);
}
await bq.close();

// The reverse direction: turn a definition into registry files for services in other languages.
const UsersCreated = defineMessage(
  "urn:babel:users:created",
  z.object({
    user_id: z.int(),
    email: z.string().min(3).meta({ "x-gdpr-sensitive": "contact" }),
  }),
);
for (const [name, text] of registryFiles([UsersCreated])) console.log(`${name}: ${text}`);
