/**
 * Tests the manual's advice on marking a whole zod object ("Mark a whole zod object" in
 * `docs/reference/gdpr.md`). If an update of zod breaks a test here, correct that section too.
 *
 * A _mark_ is the keyword `x-gdpr-sensitive`. A _variant_ is a schema that a method such as
 * `.strict()` derives from another.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { jsonSchemaOf } from "@bq/core/schema";
import assert from "node:assert/strict";
import { z } from "zod";
import { text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:parcels:sent";
const MARK = { "x-gdpr-sensitive": true };
const STREET = "Canary Lane";
const FLOOR = { floor: z.number().optional() };

const Unmarked = z.object({ street: z.string(), zip: z.string().optional() });
const Address = Unmarked.check(z.meta(MARK));
type Variant = (object: typeof Unmarked) => z.ZodType;

/** Publishes a field of the given schema, and returns true if the broker cannot read the street. */
async function isEncrypted(
  field: z.ZodType,
  value: unknown = { street: STREET },
): Promise<boolean> {
  const Parcel = defineMessage(URN, z.object({ to: field }));
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.use(gdpr({ schemas: [Parcel], cipher: new AesGcmCipher(new Uint8Array(32)) }));
  await bq.publish(Parcel, { to: value });
  const bodies: string[] = [];
  for await (const { body } of bq.peek()) bodies.push(text(body));
  await bq.close();
  assert.equal(bodies.length, 1);
  return !bodies[0]!.includes(STREET);
}

test("an object marked with .check(z.meta()) is encrypted, and has the mark where .meta() puts it", async () => {
  const exported = jsonSchemaOf(defineMessage(URN, z.object({ to: Address })));
  const withMeta = z.toJSONSchema(z.object({ to: Unmarked.meta(MARK) }), { io: "input" });
  assert.equal(await isEncrypted(Address), true);
  assert.equal(await isEncrypted(Address.describe("where to").optional()), true);
  assert.deepEqual(exported["properties"], withMeta.properties);
});

const MARKED_BY_META: Readonly<Record<string, z.ZodType>> = {
  "an object": Unmarked.meta(MARK),
  "a refined, optional object": Unmarked.meta(MARK).refine(() => true).optional(),
  "an object with other metadata from a check": Unmarked.check(z.meta({ title: "a" })).meta(MARK),
};

for (const [what, to] of Object.entries(MARKED_BY_META)) {
  test(`the export refuses ${what} that is marked with .meta(), and advises .check()`, () => {
    assert.throws(() => jsonSchemaOf(defineMessage(URN, z.object({ to }))), {
      code: "invalid_option",
      message: /the schema at 'to' .*\.check\(z\.meta\(/,
    });
  });
}

const KEEPING_VARIANTS: Readonly<Record<string, Variant>> = {
  strict: (object) => object.strict(),
  loose: (object) => object.loose(),
  strip: (object) => object.strip(),
  catchall: (object) => object.catchall(z.string()),
  extend: (object) => object.extend(FLOOR),
  safeExtend: (object) => object.safeExtend(FLOOR),
  required: (object) => object.required({ street: true }),
};

for (const [method, derive] of Object.entries(KEEPING_VARIANTS)) {
  test(`.${method}() keeps a mark from .check(z.meta()), but drops one from an unlisted .meta()`, async () => {
    assert.equal(await isEncrypted(derive(Address)), true);
    assert.equal(await isEncrypted(derive(Unmarked.meta(MARK))), false);
  });
}

const THROWING_VARIANTS: Readonly<Record<string, Variant>> = {
  partial: (object) => object.partial(),
  pick: (object) => object.pick({ street: true }),
  omit: (object) => object.omit({ zip: true }),
};

for (const [method, derive] of Object.entries(THROWING_VARIANTS)) {
  test(`.${method}() throws for a mark from .check(z.meta()), and marking its result works`, async () => {
    assert.throws(() => derive(Address), /refinements/);
    assert.equal(await isEncrypted(derive(Unmarked).check(z.meta(MARK))), true);
  });
}

const Street = z.enum([STREET, "High Street"]).check(z.meta(MARK));
const DROPPING_VARIANTS = [
  { what: "a spread of .shape", variant: z.object({ ...Address.shape }) },
  { what: "an enum's .exclude()", variant: Street.exclude(["High Street"]), value: STREET },
  { what: "an enum's .extract()", variant: Street.extract([STREET]), value: STREET },
];

for (const { what, variant, value } of DROPPING_VARIANTS) {
  test(`${what} drops a mark from .check(z.meta()), and marking its result works`, async () => {
    assert.equal(await isEncrypted(variant, value), false);
    assert.equal(await isEncrypted(variant.check(z.meta(MARK)), value), true);
  });
}

const HOME = { street: STREET };
const Shapes = z.discriminatedUnion("kind", [Unmarked.extend({ kind: z.literal("home") })]);
const CONTAINERS: readonly { what: string; container: z.ZodType; value?: unknown }[] = [
  { what: "an optional object", container: Unmarked.optional() },
  { what: "a nullish object", container: Unmarked.nullish() },
  { what: "an object with a default", container: Unmarked.default({ street: "" }) },
  { what: "a read-only object", container: Unmarked.readonly() },
  { what: "a list of objects", container: z.array(Unmarked), value: [HOME] },
  { what: "a record of objects", container: z.record(z.string(), Unmarked), value: { HOME } },
  { what: "a union with an object", container: z.union([z.string(), Unmarked]) },
  { what: "a tuple with an object", container: z.tuple([Unmarked]), value: [HOME] },
  { what: "a tuple's rest", container: z.tuple([z.int()], Unmarked), value: [1, HOME] },
  { what: "an intersection", container: Unmarked.and(z.object(FLOOR)) },
  { what: "a transformed object", container: Unmarked.transform((address) => address) },
  { what: "a preprocessed object", container: z.preprocess((value) => value, Unmarked) },
  { what: "an optional discriminated union", container: Shapes.optional() },
  { what: "z.json()", container: z.json() },
  { what: "a lazy string", container: z.lazy(() => z.string()), value: STREET },
];

for (const { what, container, value } of CONTAINERS) {
  test(`a mark from .meta() on ${what} is refused, and one from .check() survives z.deepPartial`, async () => {
    await assert.rejects(isEncrypted(container.meta(MARK), value), {
      code: "invalid_option",
      message: /is marked with \.meta\(\).*\.check\(z\.meta\(/,
    });
    assert.equal(await isEncrypted(z.deepPartial(container.check(z.meta(MARK))), value), true);
  });
}

test("a mark from .meta() on a container of strings is accepted, and survives z.deepPartial", async () => {
  assert.equal(await isEncrypted(z.deepPartial(z.string().optional().meta(MARK)), STREET), true);
  assert.equal(await isEncrypted(z.deepPartial(z.array(z.string()).meta(MARK)), [STREET]), true);
});

test("z.deepPartial drops either kind of mark from a discriminated union", async () => {
  const home = { ...HOME, kind: "home" };
  for (const marked of [Shapes.meta(MARK), Shapes.check(z.meta(MARK))]) {
    assert.equal(await isEncrypted(marked, home), true);
    assert.equal(await isEncrypted(z.deepPartial(marked), home), false);
  }
});

const Trimmed = z.codec(z.string(), z.string(), { decode: (text) => text.trim(), encode: String });

for (const name of ["input", "output", "invertCodec"] as const) {
  test(`z.${name} drops a pipe's mark from .meta(), and marking its result works`, async () => {
    const derive = z[name] as (pipe: typeof Trimmed) => z.ZodType;
    const variant = derive(Trimmed.meta(MARK));
    assert.equal(await isEncrypted(variant, STREET), false);
    assert.equal(await isEncrypted(variant.check(z.meta(MARK)), STREET), true);
  });
}
