/**
 * Tests the constructs of the real zod and valibot with `gdpr`, `schema` and the export of contracts, and the
 * warnings of marks that encrypt nothing.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory, type StandardSchema } from "@bq/core";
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
const NO_MARK = { "x-gdpr-sensitive": false };
const TIME = "2027-01-01T00:00:00.000Z";
const ROLL_OUT =
  /'urn:babel:users:created'.*gdpr\.md#turn-encryption-on-while-messages-are-queued$/;

const zMarked = z.string().meta(MARK);
const vMarked = v.pipe(v.string(), v.metadata(MARK));
const yes = (): boolean => true;
const toSet = (list: string[]): Set<string> => new Set(list);
const zod = (field: z.ZodType): StandardSchema => z.object({ email: zMarked, field });
const valibot = (field: v.GenericSchema): StandardSchema =>
  toStandardJsonSchema(v.object({ email: vMarked, field }));

/** Publishes twice, and checks that the handler gets the schema's output. */
async function roundTrip(
  shape: StandardSchema,
  data: object,
): Promise<{ encrypted: string[]; warnings: string[] }> {
  const definition = defineMessage(URN, shape);
  const warnings: string[] = [];
  const handled: unknown[] = [];
  let encrypted: string[] = [];
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.use(schema([definition], { onWarning: () => {} }));
  bq.use(gdpr({ schemas: [definition], cipher, onWarning: (one) => void warnings.push(one) }));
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

/** A schema, a value of its `field`, and the path of that field's mark. */
const ACCEPTED: Record<string, readonly [StandardSchema, unknown, string?]> = {
  "z.coerce.date": [zod(z.coerce.date()), new Date(TIME)],
  "a marked date": [zod(z.coerce.date().meta(MARK)), new Date(TIME), "field"],
  "drizzle-zod's timestamp with a default": [zod(z.date().optional()), undefined],
  "drizzle-zod's nullable timestamp": [zod(z.date().nullable().optional()), null],
  "a date with a default": [zod(z.coerce.date().default(() => new Date())), TIME],
  "z.preprocess to a date": [zod(z.preprocess((at: string) => new Date(at), z.date())), TIME],
  "z.coerce.bigint": [zod(z.coerce.bigint()), "7"],
  "z.undefined in a union": [zod(z.union([z.string(), z.undefined()])), "a"],
  "zod's trim, refine and brand": [zod(zMarked.trim().refine(yes).brand("Id")), " a", "field"],
  "a marked z.custom": [zod(z.custom(yes).meta(MARK)), "a", "field"],
  "a harmless z.custom": [zod(z.custom(yes).meta(NO_MARK).optional()), "a"],
  "a harmless nullable z.custom": [zod(z.custom(yes).nullable().meta(NO_MARK)), "a"],
  "an array that becomes a set": [zod(z.array(zMarked).transform(toSet)), ["a"], "field[]"],
  "a set that is marked as a whole": [
    zod(z.preprocess(toSet, z.set(z.string())).meta(MARK)),
    ["a"],
    "field",
  ],
  "v.trim": [valibot(v.pipe(v.string(), v.trim(), v.toLowerCase())), " A"],
  "v.check": [valibot(v.pipe(vMarked, v.check<string>(yes))), "a", "field"],
  "v.brand": [valibot(v.pipe(v.string(), v.brand("Id"), v.metadata(MARK))), "a", "field"],
  "v.readonly": [valibot(v.pipe(v.array(vMarked), v.readonly())), ["a"], "field[]"],
  "v.regex with flags": [valibot(v.pipe(v.string(), v.regex(/a/i))), "A"],
  "v.date": [valibot(v.optional(v.date(), new Date(TIME))), undefined],
  "v.bigint": [valibot(v.optional(v.bigint(), 7n)), undefined],
  "v.record with listed keys": [valibot(v.record(v.picklist(["a"]), v.number())), { a: 1 }],
  "v.lazy": [valibot(tree), { name: "a", parent: { name: " b" } }],
  "v.nullish": [valibot(v.nullish(v.pipe(vMarked, v.trim()))), "a", "field"],
  "a marked v.custom": [valibot(v.pipe(v.custom(yes), v.metadata(MARK))), "a", "field"],
  "a harmless v.custom": [valibot(v.pipe(v.custom(yes), v.metadata(NO_MARK))), "a"],
  "a mark after v.toDate": [
    valibot(v.pipe(v.string(), v.toDate(), v.metadata(MARK))),
    TIME,
    "field",
  ],
  "a mark in the middle of a pipe": [
    valibot(v.pipe(v.string(), v.trim(), vMarked, v.string())),
    "a",
    "field",
  ],
};

for (const [name, [shape, field, mark]] of Object.entries(ACCEPTED)) {
  test(`gdpr, schema and the export take ${name}`, async () => {
    const data = { email: "ada", ...(field !== undefined && { field }) };
    const { encrypted, warnings } = await roundTrip(shape, data);
    const exported = jsonSchemaOf(defineMessage(URN, shape));
    assert.deepEqual({
      encrypted,
      marks: sensitivePaths(exported).map(({ path }) => path),
      losses: warnings.filter((one) => ROLL_OUT.test(one)),
    }, {
      encrypted: mark ? ["email", "field"] : ["email"],
      marks: mark ? ["email", mark] : ["email"],
      losses: [],
    });
    assert.doesNotMatch(JSON.stringify(exported), /x-bq|"default"|"pattern"/);
  });
}

const REFUSED: Record<string, readonly [StandardSchema, RegExp]> = {
  "z.custom": [
    zod(z.array(z.custom(yes).nullable())),
    /'field\[\]' .* true to encrypt it, false if/,
  ],
  "z.custom beside a harmless one": [
    zod(z.custom(yes).meta(NO_MARK).or(z.custom(yes))),
    /'field' .* true to encrypt it, false if/,
  ],
  "z.custom in a harmless object": [
    zod(z.object({ a: z.custom(yes) }).meta(NO_MARK)),
    /'field.a' .* true to encrypt it, false if/,
  ],
  "z.set": [zod(z.preprocess(toSet, z.set(zMarked)).meta(NO_MARK)), /'field' .* an array/],
  "z.map": [zod(z.map(z.string(), zMarked).optional().describe("a")), /'field' .* an array/],
  "a set of zod 4.2": [
    oldZod.object({ field: oldZod.set(oldZod.string()).describe("a").optional().describe("b") }),
    /'field' .* an array/,
  ],
  "zod 3": [zod3.object({}), /use zod 4.3 or later/],
  "v.custom": [valibot(v.optional(v.custom(yes))), /'field' .* true to encrypt it, false if/],
  "v.set": [valibot(v.set(vMarked)), /'field' .* an array/],
  "v.required": [
    valibot(v.required(v.object({ a: v.optional(vMarked) }))),
    /'field.a' .* without v.required/,
  ],
  "an unwrapped valibot schema": [v.object({}), /toStandardJsonSchema/],
};

for (const [name, [shape, message]] of Object.entries(REFUSED)) {
  test(`the refusal of ${name} names the cure`, () => {
    const schemas = [defineMessage(URN, shape)];
    assert.throws(() => gdpr({ schemas, cipher }), { code: "unsupported", message });
  });
}

test("the refusal of a z.date() at a publish names z.coerce.date()", async () => {
  const bq = new BabelQueue(memory());
  const published = bq.publish(defineMessage(URN, z.object({ at: z.date() })), { at: new Date(0) });
  await assert.rejects(published, { message: /at: .*z\.coerce\.date\(\)/ });
  await bq.close();
});

test("the refusal of a mark that only a transformed value has names its field", async () => {
  const parsed = v.pipe(v.string(), v.parseJson(), v.object({ a: vMarked }));
  const data = { email: "ada", field: '{"a":"b"}' };
  const renamed = z.object({ email: z.string() }).transform(({ email }) => ({
    field: { a: email },
  }))
    .pipe(z.object({ field: z.object({ a: zMarked }) }));
  for (const shape of [valibot(parsed), renamed]) {
    const schemas = [defineMessage<unknown, unknown>(URN, shape)];
    const bq = new BabelQueue(memory()).use(gdpr({ schemas, cipher, onWarning: () => {} }));
    await assert.rejects(
      bq.publish(URN, data),
      /the mark on 'field.a' comes after a transform .* move the mark before the transform/,
    );
    await bq.close();
  }
  const cured = valibot(v.pipe(vMarked, v.parseJson(), unmarked));
  assert.deepEqual(await roundTrip(cured, data), { encrypted: ["email", "field"], warnings: [] });
});

test("a marked union at the root is told a cure that works", async () => {
  const union = z.union([z.object({ a: zMarked }), z.object({ b: z.int() })]);
  const cure = /make the schema's root a single object/;
  assert.throws(() => jsonSchemaOf(defineMessage(URN, union)), cure);
  assert.match((await roundTrip(union, { a: "a" })).warnings.join(), cure);
  const cured = z.object({ a: zMarked, b: z.int() }).partial().transform(({ a, b }) => ({
    c: a ?? b,
  }));
  assert.deepEqual(await roundTrip(cured, { a: "a" }), { encrypted: ["a"], warnings: [] });
  assert.equal(sensitivePaths(jsonSchemaOf(defineMessage(URN, cured))).length, 1);
});

/** Makes a schema of a field alone, and one with a date beside it, which 0.10 refused. */
function pairOf(
  field: v.GenericSchema,
  convert: (shape: v.GenericSchema) => StandardSchema = toStandardJsonSchema,
): StandardSchema[] {
  return [v.object({ field }), v.object({ field, at: v.optional(v.date()) })].map(convert);
}

const unmarked = v.object({ a: v.string() });
const pipedSet = z.object({ field: z.array(z.string()).transform(toSet).pipe(z.set(zMarked)) });
const DROPPED: Record<string, readonly [StandardSchema[], unknown]> = {
  "with valibot's converter 1.7": [pairOf(vMarked, oldConverter), "a"],
  "in the middle of a pipe": [pairOf(v.pipe(v.string(), vMarked, v.string())), "a"],
  "between two objects": [pairOf(v.pipe(unmarked, v.object({ a: vMarked }), unmarked)), { a: "a" }],
  "in a v.set that ends a pipe": [
    pairOf(v.pipe(v.array(v.string()), v.transform(toSet), v.set(vMarked))),
    ["a"],
  ],
  "in a z.set that ends a pipe": [[pipedSet, pipedSet.extend({ at: z.date().optional() })], ["a"]],
};

for (const [name, [[alone, withDate], field]] of Object.entries(DROPPED)) {
  test(`a mark ${name} warns if 0.10 published its field unencrypted, and otherwise encrypts`, async () => {
    const { encrypted, warnings } = await roundTrip(alone!, { field });
    assert.deepEqual({ encrypted, warnings: warnings.length }, { encrypted: [], warnings: 1 });
    assert.match(warnings[0]!, /the encryption mark on 'field/);
    assert.match(warnings[0]!, ROLL_OUT);
    assert.deepEqual(await roundTrip(withDate!, { field }), { encrypted: ["field"], warnings: [] });
  });
}

test("zod 4.2 causes one warning, and the marks that it keeps encrypt", async () => {
  const kept = oldZod.string().meta(MARK);
  const { encrypted, warnings } = await roundTrip(oldZod.object({ kept, lost: kept.max(9) }), {
    kept: "a",
    lost: "b",
  });
  assert.deepEqual({ encrypted, warnings: warnings.length }, { encrypted: ["kept"], warnings: 1 });
  assert.match(warnings[0]!, /Update to zod 4.3/);
  assert.match(warnings[0]!, ROLL_OUT);
});

/** A schema that the plugin lacks, and its number of warnings. */
const UNLISTED: Record<string, readonly [StandardSchema, number]> = {
  "a mark": [zod(z.string()), 1],
  "a mark beside a refused type": [zod(z.custom(yes)), 1],
  "a mark that its converter drops": [oldConverter(v.object({ email: vMarked })), 1],
  "a mark and no converter": [v.object({ email: vMarked }), 1],
  "no mark": [z.object({ email: z.custom(yes) }), 0],
  "no JSON Schema": [zod3.object({}), 0],
};

for (const [name, [shape, expected]] of Object.entries(UNLISTED)) {
  test(`an unlisted definition with ${name} is published as it is, even if onWarning throws`, async () => {
    let warnings = 0;
    const onWarning = (warning: string): never => {
      if (ROLL_OUT.test(warning)) warnings++;
      throw new Error(warning);
    };
    const bq = new BabelQueue(memory()).use(gdpr({ schemas: [], cipher, onWarning }));
    const item = { message: defineMessage(URN, shape), data: { email: "ada", field: "a" } };
    await bq.publishMany([item, item]);
    const sent = await Array.fromAsync(bq.peek(), ({ body }) => JSON.parse(text(body)).data);
    await bq.close();
    assert.deepEqual({ warnings, sent }, { warnings: expected, sent: [item.data, item.data] });
  });
}

test("each way to publish reports an unlisted definition, except on a client with several gdpr()", async () => {
  const warned: string[] = [];
  const plugin = gdpr({
    schemas: [],
    cipher,
    onWarning: (one) => void warned.push(one.split("'")[1]!),
  });
  const shape = z.object({ email: zMarked });
  const data = { email: "ada" };
  const bq = new BabelQueue(memory(), { deadLetter: true }).use(plugin);
  const edge = new BabelPublisher(memory()).use(plugin);
  const several = new BabelQueue(memory()).use(plugin).use(
    gdpr({ schemas: [], cipher, encrypt: false }),
  );
  bq.handle(
    "publish",
    (_data, ctx) => ctx.publish(defineMessage("handler", shape), data, { queue: "other" }),
  );
  await several.publish(defineMessage("several", shape), data);
  await bq.publish(defineMessage("publish", shape), data);
  await bq.consume({ waitMs: 0 });
  await edge.publish(defineMessage("edge", shape), data);
  // The outbox, jobs and schedules store their messages through this call.
  await bq.internals.publishInto(() => Promise.resolve(), defineMessage("stored", shape), data);
  await Promise.all([bq.close(), edge.close(), several.close()]);
  assert.deepEqual(warned, ["publish", "handler", "edge", "stored"]);
});

test("the refusals of z.bigint() and v.date() name cures that work", async () => {
  const bq = new BabelQueue(memory());
  const publish = (shape: StandardSchema, field: unknown) =>
    bq.publish(defineMessage(URN, shape), { field });
  await assert.rejects(publish(z.object({ field: z.bigint() }), 7n), /z\.coerce\.bigint\(\)/);
  await publish(z.object({ field: z.coerce.bigint() }), 7n);
  await assert.rejects(publish(v.object({ field: v.date() }), new Date(0)), /v\.toDate\(\)/);
  const cured = v.object({ field: v.pipe(v.string(), v.toDate()) });
  bq.use(gdpr({ schemas: [defineMessage(URN, toStandardJsonSchema(cured))], cipher }));
  await publish(cured, TIME);
  await bq.close();
});
