/**
 * Tests that `gdpr` accepts a field that a schema only renames (`gdpr/hidden_fields.ts`).
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { z } from "zod";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const MARK = { "x-gdpr-sensitive": true };
const cipher = new AesGcmCipher(new Uint8Array(32));
const EMAIL = "ada@example.com";

function camelCase(data: unknown): object {
  const rename = (name: string): string => name.replace(/[_-](.)/g, (_, x) => x.toUpperCase());
  return Object.fromEntries(Object.entries(data!).map(([name, value]) => [rename(name), value]));
}

/** Publishes with `schema`, on a client whose plugin marks `properties` of the same URN. */
async function publish(schema: z.ZodType, data: object, properties: object = {}): Promise<void> {
  const bq = new BabelQueue(memory());
  bq.use(gdpr({ schemas: mapProvider({ [URN]: { properties } }), cipher }));
  const definition = defineMessage(URN, schema as z.ZodType<object, object>);
  await bq.publish(definition, data).finally(() => bq.close());
}

const Order = z.object({ orderId: z.int(), shipTo: z.object({ city: z.string() }).optional() });
const RenamedOrder = z.preprocess(camelCase, Order);
const hidden = (path: string): RegExp => new RegExp(`'${path}' would be sent unencrypted`);

test("a field that a definition without marks renames is published", async () => {
  await publish(RenamedOrder, { order_id: 7, "ship-to": { city: "Bath" } });
  await publish(z.object({ orders: z.array(RenamedOrder) }), { orders: [{ order_id: 7 }] });
  await publish(RenamedOrder, { order_id: 7 }, { email: MARK });
});

test("a stripped field is refused beside, and inside, a renamed one", async () => {
  await assert.rejects(publish(RenamedOrder, { order_id: 7, email: EMAIL }), hidden("email"));
  await assert.rejects(
    publish(RenamedOrder, { order_id: 7, ship_to: { city: "Bath", email: EMAIL } }),
    hidden("ship_to.email"),
  );
  await assert.rejects(publish(Order, { orderId: 7, order_id: EMAIL }), hidden("order_id"));
});

test("a renamed field is refused if the plugin marks only its new name", async () => {
  const data = { order_id: 7, ship_to: { city: "Bath" } };
  await assert.rejects(publish(RenamedOrder, data, { orderId: MARK }), hidden("order_id"));
  const shipTo = { properties: { city: MARK } };
  await assert.rejects(publish(RenamedOrder, data, { shipTo }), hidden("ship_to"));
});

test("a renamed field is refused if the definition has a mark", async () => {
  const schema = z.preprocess(camelCase, z.object({ homePhone: z.string().meta(MARK) }));
  await assert.rejects(publish(schema, { home_phone: "1" }), hidden("home_phone"));
});
