/**
 * Measures the CPU time of checking an order against its JSON Schema: the check alone, against
 * `JSON.parse`, and a publish with the `schema` plugin, against a publish after a check with Zod.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { mapProvider, schema, validate } from "@bq/core/schema";
import { z } from "zod";
import { cpuRatio, cpuTimeUs } from "../codec/cpu_ratio.ts";
import { URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";

const CALLS_PER_ROUND = { small: 500, large: 15 } as const;

const orderSchema = z.object({
  id: z.unknown(),
  customer: z.object({
    name: z.string().max(100),
    email: z.string(),
    address: z.object({ street: z.string(), city: z.string(), lat: z.number() }),
  }),
  lines: z.array(z.object({
    sku: z.string().min(1).max(40),
    title: z.string().max(200),
    quantity: z.number().min(1),
    price: z.number().min(0),
    tags: z.array(z.enum(["food", "fresh", "frozen"])),
  })),
  paid: z.boolean(),
  note: z.null(),
});
const schemas = mapProvider({ [URN]: z.toJSONSchema(orderSchema) });

async function measurePublish(
  checker: "plugin" | "zod",
  order: object,
  count: number,
): Promise<number> {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  if (checker === "plugin") bq.use(schema(schemas));
  const timeUs = await cpuTimeUs(
    count,
    () => bq.publish(URN, checker === "zod" ? orderSchema.parse(order) : order),
  );
  await bq.close();
  return timeUs;
}

console.log(`JSON Schema on ${platform}: CPU time / the baseline's`);
for (const size of ["small", "large"] as const) {
  const order = orderOf(1, ORDER_SIZES[size]);
  const json = JSON.stringify({ ...order, id: String(order["id"]) });
  const count = CALLS_PER_ROUND[size];
  report(
    `check a ${size} order / JSON.parse`,
    await cpuRatio(
      () => cpuTimeUs(count, () => validate(schemas, URN, order)),
      () => cpuTimeUs(count, () => JSON.parse(json)),
    ),
  );
  report(
    `publish a ${size} order with schema() / with Zod by hand`,
    await cpuRatio(
      () => measurePublish("plugin", order, count),
      () => measurePublish("zod", order, count),
    ),
  );
}
