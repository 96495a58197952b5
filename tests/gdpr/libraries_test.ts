/**
 * Tests real zod and valibot schemas with `gdpr()`, `schema()` and the JSON Schema export
 * (`features/schema/library_export.ts`), and the refusal of marks that would get lost.
 *
 * A _mark_ is the keyword `x-gdpr-sensitive`. A schema is _harmless_ if it sets that keyword to
 * false. A definition is _unlisted_ if it is missing from the plugin's `schemas`.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import type { StandardSchema } from "@bq/core/types";
import { BabelPublisher } from "@bq/core/edge";
import { gdpr, sensitivePaths } from "@bq/core/gdpr";
import { jsonSchemaOf, schema } from "@bq/core/schema";
import { toStandardJsonSchema } from "@valibot/to-json-schema";
import assert from "node:assert/strict";
import * as v from "valibot";
import { toStandardJsonSchema as oldConverter } from "valibot-converter-1.7";
import { z } from "zod";
import { z as oldZod } from "zod-4.2";
import { z as zod3 } from "zod/v3";
import { text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { visibleCipher as cipher } from "./visible_cipher.ts";

const URN = "urn:babel:users:created";
const MARK = { "x-gdpr-sensitive": true };
const HARMLESS = { "x-gdpr-sensitive": false };
const TIME = "2027-01-01T00:00:00.000Z";
const UNLISTED_ERROR = { code: "invalid_option", message: /gdpr\(\) has no schema for this URN/ };

const zMarked = z.string().meta(MARK);
const vMarked = v.pipe(v.string(), v.metadata(MARK));
const acceptAll = (): boolean => true;
const toSet = (list: string[]): Set<string> => new Set(list);
const zodPayload = (field: z.ZodType): StandardSchema => z.object({ email: zMarked, field });
const valibotPayload = (field: v.GenericSchema): StandardSchema =>
  toStandardJsonSchema(v.object({ email: vMarked, field }));

/**
 * Publishes `data` twice, so that a repeated warning would show, and asserts that the handler gets
 * the schema's output. Returns the top-level fields that contained ciphertext, and the warnings.
 */
async function assertRoundTrip(
  shape: StandardSchema,
  data: object,
): Promise<{ encrypted: string[]; warnings: string[] }> {
  const definition = defineMessage(URN, shape);
  const warnings: string[] = [];
  const handled: unknown[] = [];
  let encrypted: string[] = [];
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.use(schema([definition], { onWarning: () => {} }));
  bq.use(
    gdpr({ schemas: [definition], cipher, onWarning: (warning) => void warnings.push(warning) }),
  );
  bq.handle(definition, (value, { envelope }) => {
    handled.push(value);
    encrypted = Object.keys(envelope.data).filter((name) =>
      JSON.stringify(envelope.data[name]).includes("<")
    );
  });
  await bq.publish(definition, data);
  await bq.publish(definition, data);
  await bq.consume({ waitMs: 0 });
  await bq.close();
  const { value } = await shape["~standard"].validate(data) as { value: unknown };
  assert.deepEqual(handled, [value, value]);
  return { encrypted, warnings };
}

const tree: v.GenericSchema = v.object({
  name: v.pipe(v.string(), v.trim()),
  parent: v.optional(v.lazy(() => tree)),
});

/** `field` is the value to publish. `markPath` is the path of that field's mark, if it has one. */
const ACCEPTED: readonly {
  what: string;
  shape: StandardSchema;
  field: unknown;
  markPath?: string;
}[] = [
  { what: "z.coerce.date", shape: zodPayload(z.coerce.date()), field: new Date(TIME) },
  {
    what: "a marked date",
    shape: zodPayload(z.coerce.date().meta(MARK)),
    field: new Date(TIME),
    markPath: "field",
  },
  {
    what: "drizzle-zod's timestamp with a default",
    shape: zodPayload(z.date().optional()),
    field: undefined,
  },
  {
    what: "drizzle-zod's nullable timestamp",
    shape: zodPayload(z.date().nullable().optional()),
    field: null,
  },
  {
    what: "a date with a default",
    shape: zodPayload(z.coerce.date().default(() => new Date())),
    field: TIME,
  },
  {
    what: "z.preprocess to a date",
    shape: zodPayload(z.preprocess((at: string) => new Date(at), z.date())),
    field: TIME,
  },
  { what: "z.coerce.bigint", shape: zodPayload(z.coerce.bigint()), field: "7" },
  {
    what: "z.undefined in a union",
    shape: zodPayload(z.union([z.string(), z.undefined()])),
    field: "a",
  },
  {
    what: "zod's trim, refine and brand",
    shape: zodPayload(zMarked.trim().refine(acceptAll).brand("Id")),
    field: " a",
    markPath: "field",
  },
  {
    what: "a marked z.custom",
    shape: zodPayload(z.custom(acceptAll).meta(MARK)),
    field: "a",
    markPath: "field",
  },
  {
    what: "a harmless z.custom",
    shape: zodPayload(z.custom(acceptAll).meta(HARMLESS).optional()),
    field: "a",
  },
  {
    what: "a harmless nullable z.custom",
    shape: zodPayload(z.custom(acceptAll).nullable().meta(HARMLESS)),
    field: "a",
  },
  {
    what: "an array that becomes a set",
    shape: zodPayload(z.array(zMarked).transform(toSet)),
    field: ["a"],
    markPath: "field[]",
  },
  {
    what: "a set that is marked as a whole",
    shape: zodPayload(z.preprocess(toSet, z.set(z.string())).meta(MARK)),
    field: ["a"],
    markPath: "field",
  },
  {
    what: "v.trim",
    shape: valibotPayload(v.pipe(v.string(), v.trim(), v.toLowerCase())),
    field: " A",
  },
  {
    what: "v.check",
    shape: valibotPayload(v.pipe(vMarked, v.check<string>(acceptAll))),
    field: "a",
    markPath: "field",
  },
  {
    what: "v.brand",
    shape: valibotPayload(v.pipe(v.string(), v.brand("Id"), v.metadata(MARK))),
    field: "a",
    markPath: "field",
  },
  {
    what: "v.readonly",
    shape: valibotPayload(v.pipe(v.array(vMarked), v.readonly())),
    field: ["a"],
    markPath: "field[]",
  },
  {
    what: "v.regex with flags",
    shape: valibotPayload(v.pipe(v.string(), v.regex(/a/i))),
    field: "A",
  },
  { what: "v.date", shape: valibotPayload(v.optional(v.date(), new Date(TIME))), field: undefined },
  { what: "v.bigint", shape: valibotPayload(v.optional(v.bigint(), 7n)), field: undefined },
  {
    what: "v.record with listed keys",
    shape: valibotPayload(v.record(v.picklist(["a"]), v.number())),
    field: { a: 1 },
  },
  { what: "v.lazy", shape: valibotPayload(tree), field: { name: "a", parent: { name: " b" } } },
  {
    what: "v.nullish",
    shape: valibotPayload(v.nullish(v.pipe(vMarked, v.trim()))),
    field: "a",
    markPath: "field",
  },
  {
    what: "a marked v.custom",
    shape: valibotPayload(v.pipe(v.custom(acceptAll), v.metadata(MARK))),
    field: "a",
    markPath: "field",
  },
  {
    what: "a harmless v.custom",
    shape: valibotPayload(v.pipe(v.custom(acceptAll), v.metadata(HARMLESS))),
    field: "a",
  },
  {
    what: "a mark after v.toDate",
    shape: valibotPayload(v.pipe(v.string(), v.toDate(), v.metadata(MARK))),
    field: TIME,
    markPath: "field",
  },
  {
    what: "a mark in the middle of a pipe",
    shape: valibotPayload(v.pipe(v.string(), v.trim(), vMarked, v.string())),
    field: "a",
    markPath: "field",
  },
];

for (const { what, shape, field, markPath } of ACCEPTED) {
  test(`gdpr(), schema() and jsonSchemaOf() accept ${what}, and lose no mark`, async () => {
    const data = { email: "ada", ...(field !== undefined && { field }) };
    const { encrypted } = await assertRoundTrip(shape, data);
    const exported = jsonSchemaOf(defineMessage(URN, shape));
    const exportedMarks = sensitivePaths(exported).map(({ path }) => path);
    assert.deepEqual(encrypted, markPath ? ["email", "field"] : ["email"]);
    assert.deepEqual(exportedMarks, markPath ? ["email", markPath] : ["email"]);
    assert.doesNotMatch(JSON.stringify(exported), /x-bq|"default"|"pattern"/);
  });
}

const UNSUPPORTED: readonly { what: string; shape: StandardSchema; message: RegExp }[] = [
  {
    what: "z.custom",
    shape: zodPayload(z.array(z.custom(acceptAll).nullable())),
    message: /'field\[\]' .* true to encrypt it, false if/,
  },
  {
    what: "z.custom in a union with a harmless z.custom",
    shape: zodPayload(z.custom(acceptAll).meta(HARMLESS).or(z.custom(acceptAll))),
    message: /'field' .* true to encrypt it, false if/,
  },
  {
    what: "z.custom in a harmless object",
    shape: zodPayload(z.object({ a: z.custom(acceptAll) }).meta(HARMLESS)),
    message: /'field.a' .* true to encrypt it, false if/,
  },
  {
    what: "z.set",
    shape: zodPayload(z.preprocess(toSet, z.set(zMarked)).meta(HARMLESS)),
    message: /'field' .* an array/,
  },
  {
    what: "z.map",
    shape: zodPayload(z.map(z.string(), zMarked).optional().describe("a")),
    message: /'field' .* an array/,
  },
  {
    what: "a set of zod 4.2",
    shape: oldZod.object({
      field: oldZod.set(oldZod.string()).describe("a").optional().describe("b"),
    }),
    message: /'field' .* an array/,
  },
  { what: "zod 3", shape: zod3.object({}), message: /use zod 4.3 or later/ },
  {
    what: "v.custom",
    shape: valibotPayload(v.optional(v.custom(acceptAll))),
    message: /'field' .* true to encrypt it, false if/,
  },
  { what: "v.set", shape: valibotPayload(v.set(vMarked)), message: /'field' .* an array/ },
  {
    what: "v.required",
    shape: valibotPayload(v.required(v.object({ a: v.optional(vMarked) }))),
    message: /'field.a' .* without v.required/,
  },
  { what: "an unwrapped valibot schema", shape: v.object({}), message: /toStandardJsonSchema/ },
];

for (const { what, shape, message } of UNSUPPORTED) {
  test(`gdpr() throws for ${what}, and suggests a fix`, () => {
    const schemas = [defineMessage(URN, shape)];
    assert.throws(() => gdpr({ schemas, cipher }), { code: "unsupported", message });
  });
}

test("publish() rejects a z.date() field, and suggests z.coerce.date()", async () => {
  const bq = new BabelQueue(memory());
  const published = bq.publish(defineMessage(URN, z.object({ at: z.date() })), { at: new Date(0) });
  await assert.rejects(published, { message: /at: .*z\.coerce\.date\(\)/ });
  await bq.close();
});

const unmarked = v.object({ a: v.string() });
const DATA_WITH_JSON = { email: "ada", field: '{"a":"b"}' };
const MARKED_AFTER_TRANSFORM = [
  {
    what: "v.parseJson()",
    shape: valibotPayload(v.pipe(v.string(), v.parseJson(), v.object({ a: vMarked }))),
  },
  {
    what: "a zod transform at the root",
    shape: z.object({ email: z.string() })
      .transform(({ email }) => ({ field: { a: email } }))
      .pipe(z.object({ field: z.object({ a: zMarked }) })),
  },
];

for (const { what, shape } of MARKED_AFTER_TRANSFORM) {
  test(`publish() rejects a mark on a field that exists only after ${what}, and names the field`, async () => {
    const schemas = [defineMessage<unknown, unknown>(URN, shape)];
    const bq = new BabelQueue(memory()).use(gdpr({ schemas, cipher, onWarning: () => {} }));
    await assert.rejects(
      bq.publish(URN, DATA_WITH_JSON),
      /the mark on 'field.a' comes after a transform .* move the mark before the transform/,
    );
    await bq.close();
  });
}

test("a mark before v.parseJson() encrypts its field without a warning", async () => {
  const shape = valibotPayload(v.pipe(vMarked, v.parseJson(), unmarked));
  assert.deepEqual(await assertRoundTrip(shape, DATA_WITH_JSON), {
    encrypted: ["email", "field"],
    warnings: [],
  });
});

test("for a mark in a root union, jsonSchemaOf() throws and gdpr() warns, suggesting a single object", async () => {
  const union = z.union([z.object({ a: zMarked }), z.object({ b: z.int() })]);
  const advice = /make the schema's root a single object/;
  assert.throws(() => jsonSchemaOf(defineMessage(URN, union)), advice);
  assert.match((await assertRoundTrip(union, { a: "a" })).warnings.join(), advice);
});

test("a single object with optional fields, in place of a root union, keeps its mark without a warning", async () => {
  const fixed = z.object({ a: zMarked, b: z.int() }).partial().transform(({ a, b }) => ({
    c: a ?? b,
  }));
  assert.deepEqual(await assertRoundTrip(fixed, { a: "a" }), { encrypted: ["a"], warnings: [] });
  assert.equal(sensitivePaths(jsonSchemaOf(defineMessage(URN, fixed))).length, 1);
});

/** Creates one schema with only `field`, and one that also has a date. */
function aloneAndWithDate(
  field: v.GenericSchema,
  convert: (shape: v.GenericSchema) => StandardSchema = toStandardJsonSchema,
): { alone: StandardSchema; withDate: StandardSchema } {
  return {
    alone: convert(v.object({ field })),
    withDate: convert(v.object({ field, at: v.optional(v.date()) })),
  };
}

const pipedSet = z.object({ field: z.array(z.string()).transform(toSet).pipe(z.set(zMarked)) });

// Release 0.10 lost these marks and published their fields unencrypted. The plugin refuses them,
// because running workers would mistake ciphertext for the value. But 0.10 rejected a schema that
// also has a date, so there the plugin can encrypt.
const DROPPED_MARKS = [
  {
    what: "with valibot's converter 1.7",
    shapes: aloneAndWithDate(vMarked, oldConverter),
    field: "a",
  },
  {
    what: "in the middle of a pipe",
    shapes: aloneAndWithDate(v.pipe(v.string(), vMarked, v.string())),
    field: "a",
  },
  {
    what: "between two objects",
    shapes: aloneAndWithDate(v.pipe(unmarked, v.object({ a: vMarked }), unmarked)),
    field: { a: "a" },
  },
  {
    what: "in a v.set that ends a pipe",
    shapes: aloneAndWithDate(v.pipe(v.array(v.string()), v.transform(toSet), v.set(vMarked))),
    field: ["a"],
  },
  {
    what: "in a z.set that ends a pipe",
    shapes: { alone: pipedSet, withDate: pipedSet.extend({ at: z.date().optional() }) },
    field: ["a"],
  },
];

for (const { what, shapes, field } of DROPPED_MARKS) {
  test(`a mark ${what} is refused, in a schema that 0.10 accepted`, () => {
    assert.throws(() => gdpr({ schemas: [defineMessage(URN, shapes.alone)], cipher }), {
      code: "invalid_option",
      message: /the encryption mark on 'field/,
    });
  });

  test(`a mark ${what} encrypts its field, in a schema that 0.10 rejected`, async () => {
    assert.deepEqual(await assertRoundTrip(shapes.withDate, { field }), {
      encrypted: ["field"],
      warnings: [],
    });
  });
}

test("gdpr() refuses a schema of zod 4.2, which may have lost a mark", () => {
  // zod 4.2 drops a mark that is followed by a check such as `.max()`.
  const shape = oldZod.object({ lost: oldZod.string().meta(MARK).max(9) });
  assert.throws(() => gdpr({ schemas: [defineMessage(URN, shape)], cipher }), {
    code: "invalid_option",
    message: /Update to zod 4.3/,
  });
});

const UNLISTED: readonly { what: string; shape: StandardSchema; isRefused: boolean }[] = [
  { what: "a mark", shape: zodPayload(z.string()), isRefused: true },
  {
    what: "a mark and an unsupported type",
    shape: zodPayload(z.custom(acceptAll)),
    isRefused: true,
  },
  {
    what: "a mark that its converter drops",
    shape: oldConverter(v.object({ email: vMarked })),
    isRefused: true,
  },
  { what: "a mark and no converter", shape: v.object({ email: vMarked }), isRefused: true },
  {
    what: "a mark in the middle of a pipe",
    shape: z.object({ email: z.string().pipe(zMarked).pipe(z.string()) }),
    isRefused: true,
  },
  { what: "no mark", shape: z.looseObject({ email: z.custom(acceptAll) }), isRefused: false },
  { what: "no JSON Schema", shape: zod3.object({}), isRefused: false },
];

for (const { what, shape, isRefused } of UNLISTED) {
  test(`an unlisted definition with ${what} is ${isRefused ? "refused" : "published"}`, async () => {
    const bq = new BabelQueue(memory()).use(gdpr({ schemas: [], cipher }));
    const item = { message: defineMessage(URN, shape), data: { email: "ada", field: "a" } };
    const published = bq.publishMany([item, item]);
    await (isRefused ? assert.rejects(published, UNLISTED_ERROR) : published);
    const sent = await Array.fromAsync(bq.peek(), ({ body }) => JSON.parse(text(body)).data);
    await bq.close();
    assert.deepEqual(sent, isRefused ? [] : [item.data, item.data]);
  });
}

test("every publish path refuses an unlisted definition, even with several gdpr() plugins", async () => {
  const plugin = gdpr({ schemas: { schemaFor: () => undefined }, cipher });
  const User = defineMessage(URN, z.object({ email: zMarked }));
  const data = { email: "ada" };
  const bq = new BabelQueue(memory()).use(plugin);
  const edge = new BabelPublisher(memory()).use(plugin);
  const several = new BabelQueue(memory()).use(plugin).use(
    gdpr({ schemas: [], cipher, encrypt: false }),
  );
  await assert.rejects(several.publish(User, data), UNLISTED_ERROR);
  await assert.rejects(bq.publish(User, data), UNLISTED_ERROR);
  await assert.rejects(edge.publish(User, data), UNLISTED_ERROR);
  // The outbox, jobs and schedules store their messages through this call.
  await assert.rejects(bq.internals.publishInto(async () => {}, User, data), UNLISTED_ERROR);
  bq.handle("urn:a", (_data, ctx) => assert.rejects(ctx.publish(User, data), UNLISTED_ERROR));
  await bq.publish("urn:a", {});
  assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
  await Promise.all([bq.close(), edge.close(), several.close()]);
});

test("publish() rejects a z.bigint() field, and accepts the suggested z.coerce.bigint()", async () => {
  const bq = new BabelQueue(memory());
  const publish = (shape: StandardSchema) => bq.publish(defineMessage(URN, shape), { field: 7n });
  await assert.rejects(
    publish(z.object({ field: z.bigint() })),
    /z\.coerce\.bigint\(\) for a bigint/,
  );
  await publish(z.object({ field: z.coerce.bigint() }));
  await bq.close();
});

test("publish() rejects a v.date() field, and accepts the suggested v.toDate(), also with gdpr()", async () => {
  const bq = new BabelQueue(memory());
  const publish = (shape: StandardSchema, field: unknown) =>
    bq.publish(defineMessage(URN, shape), { field });
  await assert.rejects(publish(v.object({ field: v.date() }), new Date(0)), /v\.toDate\(\)/);

  const fixed = v.object({ field: v.pipe(v.string(), v.toDate()) });
  bq.use(gdpr({ schemas: [defineMessage(URN, toStandardJsonSchema(fixed))], cipher }));
  await publish(fixed, TIME);
  await bq.close();
});
