/**
 * A property test of the rule that a value arrives as it was sent, or the call refuses it.
 *
 * A _route_ is one way for data to travel, such as a timer or a job's result. Integers are compared
 * by their digits, because a small `bigint` arrives as a number, and a long number may arrive as a
 * `bigint`. A long `bigint` must arrive as one. Only data that contains a _lossy_ value, which JSON
 * cannot carry, may be refused.
 *
 * @module
 * @level unit
 * @portable short
 */

import { BabelQueue, defineMessage, type JsonObject, memory, NonRetriableError } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { planEdit } from "@bq/core/operations";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { mapProvider, schema } from "@bq/core/schema";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import * as fc from "fast-check";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { z } from "zod";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:values:sent";
const SEED = 20_270_104;
const RUNS_PER_ROUTE = 150;
const DELAY_MS = 1_000;

class Secret {
  readonly #value = 1;
  get value(): number {
    return this.#value;
  }
}

const LOSSY_VALUES: readonly unknown[] = [
  NaN,
  -Infinity,
  new Map([[1, 2]]),
  Buffer.from("ab"),
  new Uint16Array([1]),
  Object.assign(new Error("no"), { code: 7 }),
  new Secret(),
];

const oddText = fc.oneof(
  fc.string({ unit: "binary", maxLength: 8 }),
  fc.constantFrom("", "__proto__", "toJSON", "rawJSON", "\ud800", "\u2028\0", '\\"', "null", "{}"),
  fc.constantFrom("9007199254740993", ":9007199254740993,", "12345678901234567890E0", "1e400"),
);

/** Ids for which a number prints the same digits, although most have another value. */
const alikeIds = fc.bigInt({ min: 2n ** 53n, max: 2n ** 64n }).map((id) => BigInt(`${Number(id)}`));

const numbers = fc.oneof(
  alikeIds,
  fc.bigInt({ min: -(2n ** 70n), max: 2n ** 70n }),
  fc.bigInt({ min: 2n ** 53n - 2n, max: 2n ** 53n + 2n }),
  // A double prints the same digits as these integers.
  fc.integer({ min: 1, max: 999 }).map((factor) => BigInt(factor) * 10n ** 17n),
  fc.integer({ min: 53, max: 75 }).map((exponent) => 2 ** exponent),
  fc.double({ noNaN: true, noDefaultInfinity: true }),
  fc.integer(),
);

const { value: anyValue } = fc.letrec((tie) => ({
  value: fc.oneof(
    { maxDepth: 5, depthSize: "medium" },
    { weight: 8, arbitrary: numbers },
    { weight: 4, arbitrary: oddText },
    { weight: 1, arbitrary: fc.constantFrom(null, true) },
    // A plain `constantFrom` would inspect these objects.
    { weight: 1, arbitrary: fc.nat(LOSSY_VALUES.length - 1).map((index) => LOSSY_VALUES[index]) },
    { weight: 6, arbitrary: fc.array(tie("value"), { maxLength: 4 }) },
    {
      weight: 6,
      arbitrary: fc.array(fc.tuple(oddText, tie("value")), { maxLength: 4 })
        .map((entries) => Object.fromEntries(entries)),
    },
  ),
}));

function isLossy(value: unknown): boolean {
  if (LOSSY_VALUES.includes(value)) return true;
  return typeof value === "object" && value !== null && Object.values(value).some(isLossy);
}

function hasLoneSurrogate(value: unknown): boolean {
  if (typeof value === "string") return !value.isWellFormed();
  return typeof value === "object" && value !== null &&
    Object.entries(value).flat().some(hasLoneSurrogate);
}

/** Replaces each number with the digits that it prints, and each object with its entries. */
function comparable(value: unknown): unknown {
  if (typeof value === "number" || typeof value === "bigint") return { digits: `${value}` };
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(comparable);
  return { entries: Object.entries(value).map(([name, member]) => [name, comparable(member)]) };
}

function assertKeepsLongBigints(arrived: unknown, sent: unknown): void {
  if (typeof sent === "bigint" && !Number.isSafeInteger(Number(sent))) assert.equal(arrived, sent);
  if (typeof sent !== "object" || sent === null) return;
  for (const [name, member] of Object.entries(sent)) {
    assertKeepsLongBigints((arrived as Record<string, unknown>)[name], member);
  }
}

/** Handles the queue's one message, and returns its field `value`. */
async function receiveValue(bq: BabelQueue): Promise<unknown> {
  const received: unknown[] = [];
  await bq.handle(URN, (data) => void received.push(data["value"])).consume({ waitMs: 0 });
  assert.equal(received.length, 1);
  return received[0];
}

/** Each route sends `value`, and returns what arrives. */
const ROUTES: Record<
  string,
  (bq: BabelQueue, value: unknown, clock: FakeClock) => Promise<unknown>
> = {
  async "a plain publish"(bq, value) {
    await bq.publish(URN, { value });
    return await receiveValue(bq);
  },

  async "a typed publish"(bq, value) {
    const definition = defineMessage(URN, z.object({ value: z.unknown() }));
    const received: unknown[] = [];
    await bq.publish(definition, { value });
    await bq.handle(definition, (data) => void received.push(data.value)).consume({ waitMs: 0 });
    return received[0];
  },

  async "an encrypted publish"(bq, value) {
    const schemas = mapProvider({ [URN]: { properties: { value: { "x-gdpr-sensitive": true } } } });
    bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
    await bq.publish(URN, { value });
    return await receiveValue(bq);
  },

  async "a publish that a plugin checks"(bq, value) {
    bq.use(schema(mapProvider({ [URN]: { type: "object" } })));
    await bq.publish(URN, { value });
    return await receiveValue(bq);
  },

  async "a batch"(bq, value) {
    const received: unknown[] = [];
    await bq.publishMany([{ message: URN, data: { value } }]);
    bq.handleBatch(URN, ([item]) => void received.push(item!.data["value"]), { maxSize: 1 });
    await bq.consume({ waitMs: 0 });
    return received[0];
  },

  async "a delay"(bq, value, clock) {
    await bq.publish(URN, { value }, { delayMs: DELAY_MS });
    await clock.advance(DELAY_MS);
    return await receiveValue(bq);
  },

  async "a timer"(bq, value, clock) {
    // A cancelable message always waits in the companion.
    await bq.publish(URN, { value }, { delayMs: DELAY_MS, cancelable: true });
    await clock.advance(DELAY_MS);
    return await receiveValue(bq);
  },

  async "the outbox"(bq, value) {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish(null, URN, { value });
    await new OutboxRelay(bq, store).drain();
    return await receiveValue(bq);
  },

  async "an envelope from the codec"(bq, value) {
    const envelope = EnvelopeCodec.make(URN, { value });
    await bq.publishRaw("values", EnvelopeCodec.encodeBytes(envelope));
    return await receiveValue(bq);
  },

  async "a job's data"(bq, value) {
    const jobs = new Jobs(bq);
    const received: unknown[] = [];
    jobs.handle(URN, (data) => void received.push(data["value"]));
    await jobs.publish(URN, { value });
    await bq.consume({ waitMs: 0 });
    return received[0];
  },

  async "a job's result"(bq, value) {
    const jobs = new Jobs(bq);
    jobs.handle(URN, () => ({ value }));
    const id = await jobs.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    return (await jobs.result<{ value: unknown }>(id)).value;
  },

  async "an edit of another field"(bq, value) {
    const received: unknown[] = [];
    bq.handle(URN, (data) => {
      if (!data["isFixed"]) throw new NonRetriableError("not fixed");
      received.push(data["value"]);
    });
    await bq.publish(URN, { value, isFixed: false });
    await bq.consume({ waitMs: 0 });
    const change = (data: JsonObject): JsonObject => ({ ...data, isFixed: true });
    await (await planEdit(bq, "values.dlq", { change })).apply();
    await bq.consume({ waitMs: 0 });
    return received[0];
  },
};

/** The other routes refuse a lone surrogate, because another SDK may read their messages. */
const ROUTES_FOR_LONE_SURROGATES: ReadonlySet<string> = new Set([
  "an encrypted publish",
  "an envelope from the codec",
  "a job's data",
  "a job's result",
]);

for (const [name, route] of Object.entries(ROUTES)) {
  test(`${name} delivers any value unchanged, or refuses it if it is lossy`, () =>
    fc.assert(
      fc.property(anyValue, async (value) => {
        const clock = fakeClock();
        const options = { queue: "values", companion: true, clock, onEvent() {} } as const;
        const bq = new BabelQueue(memory(), options);
        try {
          const arrival = route(bq, value, clock);
          const isRefused = isLossy(value) ||
            (hasLoneSurrogate(value) && !ROUTES_FOR_LONE_SURROGATES.has(name));
          if (isRefused) return await assert.rejects(arrival, { code: "invalid_data" });
          assert.deepEqual(comparable(await arrival), comparable(value));
          assertKeepsLongBigints(await arrival, value);
        } finally {
          await bq.close();
        }
      }),
      { seed: SEED, numRuns: RUNS_PER_ROUTE, examples: [[1_234_567_890_123_456_800n]] },
    ));
}
