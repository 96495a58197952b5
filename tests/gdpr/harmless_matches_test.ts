/**
 * Tests that `gdpr` refuses neither a job's result that repeats no secret
 * (`gdpr/delivery_errors.ts`), nor a field that a schema only renames (`gdpr/hidden_fields.ts`).
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { z } from "zod";
import { URN } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const MARK = { "x-gdpr-sensitive": true };
const cipher = new AesGcmCipher(new Uint8Array(32));
const [ID, EMAIL] = ["cus_48151623", "ada@example.com"];

const Quote = defineMessage(
  URN,
  z.object({
    customerId: z.string(),
    customer: z.object({
      id: z.string(),
      email: z.string(),
      address: z.enum(["billing", "shipping"]),
      plan: z.literal("standard"),
    }).check(z.meta(MARK)),
    contact: z.string().meta(MARK),
  }),
);

/** Runs a job that returns `result`. The marked field `contact` can be left unencrypted. */
async function isStored(result: object, isContactClear: boolean = false): Promise<boolean> {
  const bq = new BabelQueue(memory(), { companion: true, maxAttempts: 1, onEvent() {} });
  const contactJson = JSON.stringify(EMAIL);
  const partialCipher = {
    encrypt: (bytes: Uint8Array<ArrayBuffer>) =>
      new TextDecoder().decode(bytes) === contactJson ? EMAIL : cipher.encrypt(bytes),
    decrypt: (text: string) => cipher.decrypt(text),
  };
  const usedCipher = isContactClear ? partialCipher : cipher;
  const jobs = new Jobs(bq.use(gdpr({ schemas: [Quote], cipher: usedCipher, acceptClear: true })));
  let runs = 0;
  jobs.handle(Quote, () => (runs++, result));
  try {
    const customer = { id: ID, email: EMAIL, address: "shipping", plan: "standard" } as const;
    const id = await jobs.publish(Quote, { customerId: ID, customer, contact: EMAIL });
    await bq.consume({ waitMs: 0 });
    assert.equal(runs, 1);
    return await jobs.result(id).then(() => true, () => false);
  } finally {
    await bq.close();
  }
}

for (
  const [what, result, expected] of [
    ["a text that an unmarked field has too", { customerId: ID }, true],
    ["a name from an enum", { shipping: 499 }, true],
    ["a name from a constant", { standard: 1 }, true],
    ["a value from an enum", { type: "shipping" }, false],
    ["a secret beside a public text", { customerId: ID, to: EMAIL }, false],
    ["a secret as a name", { [EMAIL]: "sent" }, false],
  ] as const
) {
  test(`a job's result with ${what} is ${expected ? "stored" : "refused"}`, async () => {
    assert.equal(await isStored(result), expected);
  });
}

test("a marked field that arrives unencrypted is still kept out of a job's result", async () => {
  assert.equal(await isStored({ to: EMAIL }, true), false);
  assert.equal(await isStored({ total: 1 }, true), true);
});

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
