/**
 * Tests which messages get `meta.bq_bigint`, and how `BigInt.prototype.toJSON` is obeyed.
 * `tests/features/any_value_unit_test.ts` sends bigints on every route.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type Plugin } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:players:ban";
/** A number prints other digits for this integer. */
const LOSSY = 1_234_567_890_123_456_789n;
/** A number prints the same digits for this integer, but has another value. */
const ALIKE = 1_234_567_890_123_456_800n;

type Fields = Record<string, unknown>;

interface Trip {
  readonly body: string;
  readonly data: unknown;
  /** The fields of `meta` after the five standard ones. */
  readonly extensions: Fields;
}

async function send(data: object, meta?: Fields, plugin?: Plugin): Promise<Trip> {
  const bq = new BabelQueue(memory());
  if (plugin) bq.use(plugin);
  await bq.publish(URN, data, meta && { meta });
  const [message] = await Array.fromAsync(bq.peek());
  const body = new TextDecoder().decode(message!.body);
  const trips: Trip[] = [];
  bq.handle(URN, (data, { envelope }) => {
    const extensions = Object.fromEntries(Object.entries(envelope.meta).slice(5));
    trips.push({ body, data, extensions });
  });
  await bq.consume({ waitMs: 0 });
  await bq.close();
  return trips[0]!;
}

const PLUGINS: Record<string, Plugin | undefined> = {
  "no plugin": undefined,
  "a plugin that reads data": { name: "reader", publish: (ctx, next) => (ctx.data, next()) },
  "a plugin that copies data and meta": {
    name: "copier",
    publish: (ctx, next) => next({ data: { ...ctx.data }, meta: { ...ctx.meta } }),
  },
};

for (const [what, plugin] of Object.entries(PLUGINS)) {
  test(`with ${what}, a bigint that prints like a number arrives as a bigint`, async () => {
    const inData = await send({ ids: [-ALIKE, LOSSY] }, undefined, plugin);
    assert.deepEqual(inData.data, { ids: [-ALIKE, LOSSY] });
    assert.deepEqual(inData.extensions, { bq_bigint: true });
    const inMeta = await send({}, { account: ALIKE }, plugin);
    assert.deepEqual(inMeta.extensions, { account: ALIKE, bq_bigint: true });
  });

  test(`with ${what}, long numbers stay numbers beside other bigints`, async () => {
    const trip = await send({ at: 2 ** 60, id: LOSSY, likes: 7n }, { wei: 2 ** 60 }, plugin);
    assert.deepEqual(trip.data, { at: 2 ** 60, id: LOSSY, likes: 7 });
    assert.deepEqual(trip.extensions, { wei: 2 ** 60 });
  });

  test(`with ${what}, a mark that a handler passes on is decided anew`, async () => {
    assert.deepEqual((await send({ at: 2 ** 60 }, { bq_bigint: true }, plugin)).extensions, {});
    const { body } = await send({ id: ALIKE }, { bq_bigint: true }, plugin);
    assert.equal(body.match(/bq_bigint/g)?.length, 1);
  });
}

test("a plugin that replaces meta keeps the mark, and its own bigint sets it", async () => {
  const replacing = (meta: Fields): Plugin => ({ name: "p", publish: (_, next) => next({ meta }) });
  assert.deepEqual((await send({ id: ALIKE }, undefined, replacing({}))).data, { id: ALIKE });
  const { extensions } = await send({}, undefined, replacing({ tenant: ALIKE }));
  assert.deepEqual(extensions, { tenant: ALIKE, bq_bigint: true });
});

test("a bigint in an instance, or from a toJSON method, arrives as a bigint", async () => {
  class Player {
    readonly id: bigint = ALIKE;
  }
  assert.deepEqual((await send(new Player())).data, { id: ALIKE });
  assert.deepEqual((await send({ id: { toJSON: () => ALIKE } })).data, { id: ALIKE });
});

const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };
const SENT = { count: 20n, ids: [LOSSY, ALIKE] };
const EXACT = { count: 20, ids: [LOSSY, ALIKE] };

const METHODS = [
  { what: "a number", toJson: Number, expected: EXACT },
  { what: "raw JSON", toJson: (value: bigint) => rawJSON(`${value}`), expected: EXACT },
  { what: "a string", toJson: String, expected: { count: "20", ids: SENT.ids.map(String) } },
  {
    what: "another unit",
    toJson: (value: bigint) => Number(value / 10n ** 9n),
    expected: { count: 0, ids: [1_234_567_890, 1_234_567_890] },
  },
];

for (const { what, toJson, expected } of METHODS) {
  test(`a BigInt.prototype.toJSON that returns ${what} is obeyed, but never rounds`, async () => {
    const prototype = BigInt.prototype as { toJSON?: (this: bigint) => unknown };
    prototype.toJSON = function (): unknown {
      return toJson(this);
    };
    try {
      for (const plugin of Object.values(PLUGINS)) {
        assert.deepEqual((await send(SENT, undefined, plugin)).data, expected);
      }
      const text = EnvelopeCodec.encode(EnvelopeCodec.make(URN, SENT));
      assert.deepEqual(EnvelopeCodec.decode(text, { bigint: true }).data, expected);
    } finally {
      delete prototype.toJSON;
    }
  });
}
