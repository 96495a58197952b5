/**
 * Tests the option `limits` (`core/limits.ts`) in the worker, in `redrive()`, in encrypted fields,
 * in a webhook and in the Redis transport.
 *
 * A body that exceeds a limit is _poison_: it never reaches a handler. A _frame_ is the JSON object
 * in which the Redis transport stores a body together with its headers.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { gdpr } from "@bq/core/gdpr";
import { InMemoryStore } from "@bq/core/idempotency";
import { redrive } from "@bq/core/redrive";
import { mapProvider } from "@bq/core/schema";
import { receiveWebhook, signWebhook } from "@bq/core/webhook";
import { decodeUtf8, encodeUtf8 } from "../../../core/text.ts";
import { frame, unframe } from "../../../transports/redis/message.ts";
import { test } from "../../fixtures/harness.ts";
import { visibleCipher } from "../../gdpr/visible_cipher.ts";

const URN = "urn:babel:orders:created";
/** A JSON array that exceeds the default `maxValues` of 2,000,000. */
const TOO_MANY_VALUES = `[${"0,".repeat(2_000_000)}0]`;

const EXCEEDED_LIMITS = [
  {
    limits: { maxBytes: 1_000 },
    data: { text: "x".repeat(1_000) },
    cause: /bytes, limits.maxBytes is 1000$/,
  },
  { limits: { maxValues: 50 }, data: { list: Array(50).fill({}) }, cause: /more than 50 values/ },
  { limits: { maxNesting: 3 }, data: { list: [[]] }, cause: /nests deeper than 3 levels/ },
] as const;

for (const { limits, data, cause } of EXCEEDED_LIMITS) {
  test(`a body over ${Object.keys(limits)} is dead-lettered as poison, and redrive() needs higher limits to move it`, async () => {
    const events: BabelQueueEvent[] = [];
    const onEvent = (event: BabelQueueEvent) => events.push(event);
    const bq = new BabelQueue(memory(), { deadLetter: "dead", limits, onEvent });
    const seen: unknown[] = [];
    bq.handle(URN, (data) => seen.push(data));
    const id = await bq.publish(URN, data);
    await bq.publish(URN, { small: true });
    assert.equal((await bq.consume({ waitMs: 0 })).deadLettered, 1);
    assert.deepEqual(seen, [{ small: true }]);
    const poison = events.find((event) => event.type === "poison")!;
    assert.equal(poison.urn, URN);
    assert.equal(poison.messageId, id);
    assert.match(poison.cause, cause);

    const select = () => true;
    assert.equal((await redrive(bq, "dead", { select })).items[0]!.skipped, "tooLarge");
    await redrive(bq, "dead", { select, limits: { maxBytes: 1e6, maxValues: 1e6, maxNesting: 9 } });
    const [moved] = await Array.fromAsync(bq.peek());
    assert.deepEqual(JSON.parse(decodeUtf8(moved!.body)!).data, data);
    await bq.close();
  });
}

test("the limits apply to the decrypted fields of a message, counted together", async () => {
  const errors: string[] = [];
  const bq = new BabelQueue(memory(), {
    deadLetter: "dead",
    maxAttempts: 1,
    limits: { maxValues: 50, maxNesting: 5 },
    onEvent: (event) => event.type === "failed" && errors.push(String(event.error)),
  });
  const schema = { properties: { list: { items: { "x-gdpr-sensitive": true } } } };
  bq.use(gdpr({ schemas: mapProvider({ [URN]: schema }), cipher: visibleCipher }));
  const seen: unknown[] = [];
  bq.handle(URN, ({ list }) => seen.push(list));
  const zeros = (count: number) => Array(count).fill(0);
  // Each item of `list` is encrypted. Two arrays of 24 zeros are exactly 50 values.
  const atMaxValues = [zeros(24), zeros(24)];
  const overMaxValues = [zeros(24), zeros(25)];
  // The envelope and `data` are two levels, which leaves three for `list`.
  const atMaxNesting = [[[]]];
  const overMaxNesting = [[[[]]]];
  for (const list of [overMaxValues, overMaxNesting, atMaxValues, atMaxNesting]) {
    await bq.publish(URN, { list });
  }
  await bq.consume({ waitMs: 0 });
  assert.deepEqual(seen, [atMaxValues, atMaxNesting]);
  assert.match(errors[0]!, /'list\[1\]': .* more than 50 values, which is limits.maxValues$/);
  assert.match(errors[1]!, /'list\[0\]': .* nests deeper than 5 levels$/);
  assert.equal((await bq.size("dead")).ready, 2);
  await bq.close();
});

const INVALID_LIMITS = [
  { what: "a maxBytes of zero", limits: { maxBytes: 0 } },
  { what: "a maxValues that is a string", limits: { maxValues: "9" } },
  { what: "a maxNesting above 1,000", limits: { maxNesting: 1_001 } },
  { what: "an unknown limit", limits: { bytes: 1 } },
  { what: "limits that are not an object", limits: 7 },
];

for (const { what, limits } of INVALID_LIMITS) {
  test(`new BabelQueue() throws for ${what}`, () => {
    assert.throws(() => new BabelQueue(memory(), { limits } as never), /option 'limits/);
  });
}

test("a webhook rejects only the message that exceeds a limit, but answers 413 if the batch has too many values", async () => {
  const bq = new BabelQueue(memory(), { limits: { maxValues: 20 }, onEvent() {} });
  bq.handle(URN, () => {});
  const secret = btoa("a secret of enough bytes");
  const post = async (body: string) => {
    const init = { method: "POST", body, headers: await signWebhook(body, { secret }) };
    const options = { secret, replayCache: new InMemoryStore(), maxBodyBytes: 1e7 };
    return await receiveWebhook(bq, new Request("https://shop.example", init), options);
  };
  const batch = [{ job: URN, data: { list: Array(20).fill(0) } }, { job: URN, data: {} }];
  const { results: [large, small] } = await (await post(JSON.stringify(batch))).json();
  assert.match(large.cause, /more than 20 values/);
  assert.equal(small.status, "done");
  assert.equal((await post(TOO_MANY_VALUES)).status, 413);
  await bq.close();
});

test("Redis frame() encodes a large body exactly as JSON.stringify() would", () => {
  const headers = { tenant: "7" };
  const body = '€"\n'.repeat(900_000);
  const framed = frame(encodeUtf8(body), headers);
  const expected = JSON.stringify({ __bq_frame: 1, headers, body });
  // `assert.equal` would print a difference of several megabytes.
  assert.ok(decodeUtf8(framed) === expected, `the frame of ${framed.length} bytes differs`);
});

test("Redis unframe() treats a frame with too many values as a bare body", () => {
  const stored = encodeUtf8(`{"__bq_frame":1,"body":"","more":${TOO_MANY_VALUES}}`);
  assert.equal(unframe(stored).body.length, stored.length);
});
