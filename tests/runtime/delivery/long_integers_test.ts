/**
 * Tests how handlers and their schemas receive integers beyond 2^53
 * (`runtime/delivery/long_integers.ts` and `fit_integers.ts`).
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, defineMessage, type HandleOptions, memory, NonRetriableError } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { standardSchema } from "@bq/core/schema";
import * as v from "valibot";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:accounts:close";
/** A number prints other digits for this integer. */
const LOSSY = 1_234_567_890_123_456_789n;
/** A number prints the same digits for this integer, but its value is `NEAREST_DOUBLE`. */
const ALIKE = 1_234_567_890_123_456_800n;
const NEAREST_DOUBLE = 1_234_567_890_123_456_768n;

/** `metaTail` is the JSON text of `meta` from the value of `created_at` on. */
function bodyFrom(lang: string, data: string, metaTail: string = "1"): Uint8Array {
  const meta =
    `{"id":"a","queue":"default","lang":"${lang}","schema_version":1,"created_at":${metaTail}}`;
  return new TextEncoder().encode(
    `{"job":"${URN}","trace_id":"b","data":${data},"meta":${meta},"attempts":0}`,
  );
}

interface Arrival {
  /** The sender's `meta.lang`. */
  readonly lang: string;
  /** The payload as JSON text. */
  readonly data: string;
  readonly schema?: Parameters<typeof defineMessage>[1];
  readonly options?: HandleOptions;
}

/** Delivers one message, and returns the handler's data or throws the delivery's error. */
async function deliver({ lang, data, schema, options }: Arrival): Promise<unknown> {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, onEvent() {} });
  let received: unknown;
  let failure: unknown;
  bq.handle(schema ? defineMessage(URN, schema) : URN, (payload) => void (received = payload), {
    ...options,
    onFinalFailure: (error) => void (failure = error),
  });
  await bq.publishRaw("default", bodyFrom(lang, data));
  await bq.consume({ waitMs: 0 });
  await bq.close();
  if (failure) throw failure;
  return received;
}

const IDS = `{"ids":[7,${LOSSY},${ALIKE},-${ALIKE}]}`;

const UNTYPED = [
  { lang: "go", options: {}, ids: [7, LOSSY, ALIKE, -ALIKE] },
  { lang: "node", options: {}, ids: [7, LOSSY, Number(ALIKE), -Number(ALIKE)] },
  { lang: "node", options: { bigint: true }, ids: [7, LOSSY, ALIKE, -ALIKE] },
  { lang: "go", options: { bigint: false }, ids: [7, LOSSY, ALIKE, -ALIKE].map(Number) },
];

for (const { lang, options, ids } of UNTYPED) {
  const types = ids.map((id) => typeof id).join(", ");
  test(`from ${lang} and with ${JSON.stringify(options)}, integers arrive as ${types}`, async () => {
    assert.deepEqual(await deliver({ lang, data: IDS, options }), { ids });
  });
}

test("a key function, a batch and onFinalFailure get the exact id", async () => {
  const seen: Record<string, unknown> = {};
  const bq = new BabelQueue(memory(), {
    concurrency: { max: 1, perKey: 1, key: ({ data }) => String(seen.key = data.id) },
    onEvent() {},
  });
  bq.handleBatch(URN, (items) => {
    seen.batch = items[0]!.data.id;
    throw new NonRetriableError("no such account");
  }, { maxSize: 1, onFinalFailure: (_, ctx) => void (seen.hook = ctx.data) });
  await bq.publishRaw("default", bodyFrom("go", `{"id":${ALIKE}}`));
  await bq.consume({ waitMs: 0 });
  assert.deepEqual(seen, { key: ALIKE, batch: ALIKE, hook: { id: ALIKE } });
  await bq.close();
});

const toMilliseconds = (nanoseconds: bigint): number => Number(nanoseconds / 1_000_000n);

const FITTED = [
  {
    what: "numbers that have a fallback",
    data: `{"a":${ALIKE},"b":${ALIKE},"c":[${ALIKE}],"d":{"e":${ALIKE}}}`,
    schema: z.object({
      a: z.number().catch(0),
      b: z.number().optional().catch(undefined),
      c: z.array(z.number()).catch([]),
      d: z.object({ e: z.number() }).nullable().catch(null),
    }),
    expected: { a: Number(ALIKE), b: Number(ALIKE), c: [Number(ALIKE)], d: { e: Number(ALIKE) } },
  },
  {
    what: "a record that has an empty fallback, next to an object that strips every field",
    data: `{"a":{"small":1,"large":${ALIKE}},"b":{"id":${LOSSY}}}`,
    schema: z.object({ a: z.record(z.string(), z.number()).catch({}), b: z.object({}) }),
    expected: { a: { small: 1, large: Number(ALIKE) }, b: {} },
  },
  {
    what: "fallbacks that are not for the type, and a stripped field",
    data: `{"a":${LOSSY},"b":${LOSSY},"c":${LOSSY},"d":${LOSSY}}`,
    schema: z.object({
      a: z.bigint().catch(0n),
      b: z.string().catch("none"),
      c: z.number().max(9).catch(0),
    }),
    expected: { a: LOSSY, b: "none", c: 0 },
  },
  {
    what: "a bigint that is converted on purpose",
    data: `{"at":${LOSSY}}`,
    schema: z.object({ at: z.union([z.number(), z.bigint().transform(toMilliseconds)]) }),
    expected: { at: 1_234_567_890_123 },
  },
  {
    what: "zod fields of each type",
    data: `{"a":${ALIKE},"b":${ALIKE},"c":${ALIKE}}`,
    schema: z.object({ a: z.bigint(), b: z.coerce.bigint(), c: z.number() }),
    expected: { a: ALIKE, b: ALIKE, c: Number(ALIKE) },
  },
  {
    what: "valibot fields of each type",
    data: `{"a":[${ALIKE}],"b":[${ALIKE}]}`,
    schema: v.object({ a: v.array(v.bigint()), b: v.array(v.number()) }),
    expected: { a: [ALIKE], b: [Number(ALIKE)] },
  },
  {
    what: "coerced ids that share their nearest double, moved into a Set",
    data: `{"ids":[${ALIKE},${NEAREST_DOUBLE}]}`,
    schema: z.object({ ids: z.array(z.coerce.bigint()) }).transform(({ ids }) => new Set(ids)),
    expected: new Set([ALIKE, NEAREST_DOUBLE]),
  },
  {
    what: "a coerced number that shares its nearest double with an id that becomes a string",
    data: `{"amount":${ALIKE},"id":${LOSSY}}`,
    schema: z.object({ amount: z.coerce.number(), id: z.coerce.string() }),
    expected: { amount: Number(ALIKE), id: String(LOSSY) },
  },
  {
    what: "a transform that adds an approximation to the exact id",
    data: `{"id":${LOSSY}}`,
    schema: z.object({ id: z.bigint() }).transform(({ id }) => ({ id, about: Number(id) })),
    expected: { id: LOSSY, about: Number(LOSSY) },
  },
  {
    what: "a JSON Schema whose constants were rounded",
    data: '{"id":9007199254740995}',
    schema: standardSchema(JSON.parse(
      '{"type":"object","properties":{"id":' +
        '{"type":"integer","enum":[9007199254740995],"minimum":9007199254740995}}}',
    )),
    expected: { id: 9007199254740995n },
  },
];

const REFUSED = [
  {
    what: "an id that a fallback would replace",
    data: `{"id":${LOSSY}}`,
    schema: v.object({ id: v.fallback(v.number(), 0) }),
    violation: /^id: .*'bigint: false'/,
  },
  {
    what: "an id in a record that a fallback would empty",
    data: `{"ids":{"a":${LOSSY}}}`,
    schema: v.object({ ids: v.fallback(v.record(v.string(), v.number()), {}) }),
    violation: /^ids\.a: .*'bigint: false'/,
  },
  {
    what: "an id that a fallback would replace, next to a field that refuses numbers",
    data: `{"at":${LOSSY},"id":${LOSSY}}`,
    schema: z.object({ at: z.bigint().transform(toMilliseconds), id: z.number().catch(0) }),
    violation: /^id: .*'bigint: false'/,
  },
  {
    what: "a number that would lose digits",
    data: `{"ids":[${ALIKE},${LOSSY}]}`,
    schema: z.object({ ids: z.array(z.number()) }),
    violation: /^ids\.1: .*'bigint: false'/,
  },
  {
    what: "a coerced number that would lose digits",
    data: `{"ids":[${ALIKE},${LOSSY}]}`,
    schema: z.object({ ids: z.array(z.coerce.number()) }),
    violation: /^ids\.1: .*'bigint: false'/,
  },
  {
    what: "a coerced number that a transform moves",
    data: `{"user_id":-${LOSSY}}`,
    schema: z.object({ user_id: z.coerce.number() }).transform(({ user_id }) => [user_id]),
    violation: /^user_id: .*'bigint: false'/,
  },
  {
    what: "a coerced number next to the same id as a bigint",
    data: `{"a":${LOSSY},"b":${LOSSY}}`,
    schema: v.object({ a: v.bigint(), b: v.pipe(v.unknown(), v.transform(Number)) }),
    violation: /^b: .*'bigint: false'/,
  },
  {
    what: "a missing field next to a long integer",
    data: `{"total":${ALIKE}}`,
    schema: z.object({ total: z.number(), name: z.string() }),
    violation: /^name: /,
  },
  {
    what: "a refinement of the object around a long integer",
    data: `{"id":${ALIKE}}`,
    schema: z.object({ id: z.bigint() }).refine(() => false, "closed already"),
    violation: /^<root>: closed already$/,
  },
];

for (const lang of ["go", "node"]) {
  for (const { what, data, schema, expected } of FITTED) {
    test(`from ${lang}, long integers keep their digits with ${what}`, async () => {
      assert.deepEqual(await deliver({ lang, data, schema }), expected);
    });
  }
  for (const { what, data, schema, violation } of REFUSED) {
    test(`from ${lang}, the error names the real violation for ${what}`, async () => {
      await assert.rejects(deliver({ lang, data, schema }), { code: "invalid_payload", violation });
    });
  }
}

test("a schema that converts a number to a bigint never changes another language's id", async () => {
  const schema = z.object({ id: z.number().transform((id) => BigInt(id)) });
  const data = `{"id":${ALIKE}}`;
  await assert.rejects(deliver({ lang: "go", data, schema }), { violation: /'bigint: false'/ });
  assert.deepEqual(await deliver({ lang: "node", data, schema }), { id: NEAREST_DOUBLE });
});

test("a schema that strips a long integer runs once", async () => {
  let runs = 0;
  const schema = z.object({}).refine(() => ++runs);
  assert.deepEqual(await deliver({ lang: "go", data: `{"a":{"id":${LOSSY}}}`, schema }), {});
  assert.equal(runs, 1);
});

test("with bigint: false, z.coerce.number() gets the rounded integer", async () => {
  const schema = z.object({ id: z.coerce.number() });
  const arrival = { lang: "go", data: `{"id":${LOSSY}}`, schema, options: { bigint: false } };
  assert.deepEqual(await deliver(arrival), { id: Number(LOSSY) });
});

for (const { lang, options, ids } of UNTYPED) {
  test(`from ${lang} and with ${JSON.stringify(options)}, integers in meta arrive as in data`, async () => {
    const bq = new BabelQueue(memory(), { maxAttempts: 1, onEvent() {} });
    const seen: Record<string, unknown> = {};
    bq.handle(URN, (_, { envelope: { meta } }) => {
      seen.handler = meta["ext"];
      seen.createdAt = meta.created_at;
      throw new Error("no such account");
    }, { ...options, onFinalFailure: (_, ctx) => void (seen.hook = ctx.envelope.meta["ext"]) });
    await bq.publishRaw("default", bodyFrom(lang, "{}", `${LOSSY},"ext":${IDS}`));
    await bq.consume({ waitMs: 0 });
    await bq.close();
    // `created_at` is declared as a number, so it stays one even if a producer sends nanoseconds.
    assert.deepEqual(seen, { handler: { ids }, hook: { ids }, createdAt: Number(LOSSY) });
  });
}

test("a long integer in meta keeps its digits through a retry, a dead letter and a redrive", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 2, onEvent() {} });
  const accounts: unknown[] = [];
  bq.handle(URN, (_, ctx) => {
    accounts.push(ctx.envelope.meta["account"]);
    if (accounts.length <= 2) throw new Error("no such account");
  });
  await bq.publish(URN, {}, { meta: { account: LOSSY } });
  await bq.consume({ waitMs: 0 });
  await redrive(bq, "default.dlq");
  await bq.consume({ waitMs: 0 });
  await bq.close();
  assert.deepEqual(accounts, [LOSSY, LOSSY, LOSSY]);
});

test("with bigint: true, a schema that wants a number does not get one", async () => {
  const schema = z.object({ id: z.number() });
  await assert.rejects(
    deliver({ lang: "node", data: `{"id":${ALIKE}}`, schema, options: { bigint: true } }),
    { violation: /^id: .*expected number/ },
  );
});

test("a typed publish of a bigint and a long number arrives with both types", async () => {
  const Transfer = defineMessage(URN, z.object({ id: z.bigint(), wei: z.number() }));
  const bq = new BabelQueue(memory());
  const received: unknown[] = [];
  await bq.publish(Transfer, { id: ALIKE, wei: 2 ** 60 });
  await bq.handle(Transfer, (data) => void received.push(data)).consume({ waitMs: 0 });
  assert.deepEqual(received, [{ id: ALIKE, wei: 2 ** 60 }]);
  await bq.close();
});

test("a long integer in meta keeps its digits when a plugin has the message encoded again", async () => {
  const bq = new BabelQueue(memory());
  const seen: unknown[] = [];
  bq.use({
    name: "reader",
    publish(ctx, next) {
      seen.push(ctx.data, ctx.meta);
      return next();
    },
  });
  await bq.publish(URN, {}, { meta: { account: LOSSY, wei: 2 ** 60 } });
  assert.deepEqual(seen, [{}, { account: LOSSY, wei: 2 ** 60 }]);
  const [message] = await Array.fromAsync(bq.transport.peek!("default"));
  assert.match(new TextDecoder().decode(message!.body), new RegExp(`"account":${LOSSY},`));
  await bq.close();
});

test("long integers deep under an issue's path are switched, and their neighbours are not", async () => {
  const nest = (inner: string): string => `${"[".repeat(400)}${inner}${"]".repeat(400)}`;
  const ids = nest(Array(2_000).fill(ALIKE).join());
  const holdsNumbers = (value: unknown): boolean =>
    Array.isArray(value) ? value.every(holdsNumbers) : typeof value === "number";
  const schema = z.object({ amounts: z.unknown().refine(holdsNumbers), id: z.unknown() });
  const data = await deliver({ lang: "go", data: `{"amounts":${ids},"id":${ALIKE}}`, schema });
  const { amounts, id } = data as { amounts: unknown; id: unknown };
  assert.equal(JSON.stringify(amounts), ids);
  assert.equal(id, ALIKE);
});
