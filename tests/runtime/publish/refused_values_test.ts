/**
 * Tests that a publish refuses what would not arrive as it was sent: values that JSON damages,
 * bodies above a worker's limits, and headers that the broker cannot carry.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { BabelQueue, BabelQueueError, EnvelopeCodec, memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import type { Transport } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

class Price {
  readonly #cents: number = 1250;
  get cents(): number {
    return this.#cents;
  }
}

class Discount extends Price {
  readonly format = (): string => `${this.cents} cents`;
}

class LazyQuery {
  readonly table: string = "orders";
  then(): void {}
}

class Row {
  readonly #value: unknown;
  constructor(value: unknown) {
    this.#value = value;
  }
  toJSON(): object {
    return { value: this.#value };
  }
}

const DAMAGED_VALUES = [
  { what: "a Buffer", value: Buffer.from("%PDF"), reason: "a Buffer; send bytes as a Base64" },
  { what: "a typed array", value: new Float64Array([1]), reason: "a Float64Array; send bytes" },
  {
    what: "an error with fields",
    value: Object.assign(new Error("full"), { code: "ENOSPC" }),
    reason: "an Error; copy its message",
  },
  { what: "a plain thenable", value: { id: 1, then(): void {} }, reason: "a thenable" },
  { what: "an instance that is a thenable", value: new LazyQuery(), reason: "a thenable" },
  { what: "an instance with only a getter", value: new Price(), reason: "Price has getters" },
  { what: "an instance that inherits its only getter", value: new Discount(), reason: "toJSON" },
];

for (const { what, value, reason } of DAMAGED_VALUES) {
  test(`publish() and make() refuse ${what} at any depth, and name its path`, async () => {
    const bq = new BabelQueue(memory());
    const positions = [
      { data: value, path: "/data" },
      { data: { list: [{ value }] }, path: "/data/list/0/value" },
      { data: { row: new Row(value) }, path: "/data/row/value" },
      { data: { id: 7n, nested: { value } }, path: "/data/nested/value" },
    ];
    for (const { data, path } of positions) {
      const message = new RegExp(`^Cannot encode ${path}: .*${reason}`);
      assert.throws(() => EnvelopeCodec.make(URN, data), { code: "invalid_data", message });
      await assert.rejects(bq.publish(URN, data), { code: "invalid_data", message });
    }
    assert.equal((await bq.size()).ready, 0);
    await bq.close();
  });
}

test("values that write their own JSON, and instances without state, arrive as that JSON", async () => {
  class Ping {
    describe(): string {
      return "ping";
    }
  }
  const data = {
    file: Object.assign(Buffer.from("%PDF"), { toJSON: () => "JVBERg==" }),
    error: Object.assign(new Error("full"), { toJSON: () => ({ message: "full" }) }),
    converted: Buffer.from("a").toJSON(),
    ping: new Ping(),
    rule: { then: "remind" },
    row: new Row(null),
  };
  const bq = new BabelQueue(memory());
  const received: unknown[] = [];
  await bq.publish(URN, data);
  await bq.handle(URN, (payload) => void received.push(payload)).consume({ waitMs: 0 });
  assert.deepEqual(received, [JSON.parse(JSON.stringify(data))]);
  await bq.close();
});

const TOO_MANY_VALUES = { samples: new Array(2_000_000).fill(0) };

test("a body above the default limits is refused, and nothing of its call is sent", async () => {
  const bq = new BabelQueue(memory());
  const refusal = { code: "invalid_data", message: /limits\.maxValues; send less data/ };
  await assert.rejects(bq.publish(URN, TOO_MANY_VALUES), refusal);
  await assert.rejects(publishOnce(memory(), URN, TOO_MANY_VALUES), refusal);
  const items = [{ message: URN, data: {} }, { message: URN, data: TOO_MANY_VALUES }];
  await assert.rejects(bq.publishMany(items), { message: /maxValues.*\(items\[1\]\)$/ });
  assert.equal((await bq.size()).ready, 0);
  await bq.close();
});

test("a publish obeys raised limits, but not lowered ones", async () => {
  const bq = new BabelQueue(memory(), { limits: { maxBytes: 100, maxValues: 3_000_000 } });
  await bq.publish(URN, TOO_MANY_VALUES);
  assert.equal((await bq.size()).ready, 1);
  await bq.close();
});

test("the limits apply to the body as the plugins leave it", async () => {
  const bq = new BabelQueue(memory());
  bq.use({
    name: "resize",
    publish: (ctx, next) => next({ data: ctx.queue === "grown" ? TOO_MANY_VALUES : {} }),
  });
  await bq.publish(URN, TOO_MANY_VALUES, { queue: "shrunk" });
  await assert.rejects(bq.publish(URN, {}, { queue: "grown" }), { code: "invalid_data" });
  await bq.close();
});

const TEXTLESS_HEADERS = [
  { what: "a function", value: (): string => "acme" },
  { what: "a plain object", value: { id: 7 } },
  { what: "an object without a prototype", value: Object.create(null) },
  { what: "a promise", value: Promise.resolve("acme") },
  { what: "a list of objects", value: [{ id: 7 }] },
];

for (const { what, value } of TEXTLESS_HEADERS) {
  test(`a header that is ${what} is refused, also from a plugin`, async () => {
    const bq = new BabelQueue(memory());
    const headers = { tenant: value as string };
    const refusal = { code: "invalid_option", message: /'headers\.tenant'.*must be a string/ };
    await assert.rejects(bq.publish(URN, {}, { headers }), refusal);
    bq.use({ name: "tenant", publish: (_, next) => next({ headers }) });
    await assert.rejects(bq.publish(URN, {}), refusal);
    await bq.close();
  });
}

/** Returns a transport that imitates a broker with room for one header. */
function withOneHeader(): Transport {
  const checkHeaders: Transport["checkHeaders"] = (queue, headers) => {
    if (Object.keys(headers).length <= 1) return;
    throw new BabelQueueError("unsupported", `Cannot publish to '${queue}': too many headers`);
  };
  return memory({ like: { ...memory(), checkHeaders } });
}

test("a transport's checkHeaders() refuses a new message on every route", async () => {
  const bq = new BabelQueue(withOneHeader(), { companion: true });
  const headers = { tenant: "acme", region: "eu" };
  const refusal = { code: "unsupported", message: /too many headers/ };
  await assert.rejects(bq.publish(URN, {}, { headers }), refusal);
  await assert.rejects(bq.publish(URN, {}, { headers, delayMs: 9, cancelable: true }), refusal);
  await assert.rejects(bq.publishMany([{ message: URN, data: {}, headers }]), refusal);
  await assert.rejects(bq.publishRaw("default", new Uint8Array(1), { headers }), refusal);
  await assert.rejects(publishOnce(withOneHeader(), URN, {}, { headers }), refusal);

  bq.use({ name: "tenant", publish: (_, next) => next({ headers: { tenant: "acme" } }) });
  await bq.publish(URN, {}, { headers });
  const { ready, delayed } = await bq.size();
  assert.deepEqual({ ready, delayed }, { ready: 1, delayed: 0 });
  await bq.close();
});
