/**
 * Tests the option `limits` in the worker, in redrive and in a webhook.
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
const TOO_MANY = `[${"0,".repeat(2_000_000)}0]`;

const PAST = [
  [{ maxBytes: 1_000 }, { text: "x".repeat(1_000) }, /bytes, limits.maxBytes is 1000$/],
  [{ maxValues: 50 }, { list: Array(50).fill({}) }, /more than 50 values/],
  [{ maxNesting: 3 }, { list: [[]] }, /nests deeper than 3 levels/],
] as const;

for (const [limits, data, cause] of PAST) {
  test(`a body past ${Object.keys(limits)} is kept as poison, and redrive moves it with a higher limit`, async () => {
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
    assert.deepEqual([poison.urn, poison.messageId], [URN, id]);
    assert.match(poison.cause, cause);

    const select = () => true;
    assert.equal((await redrive(bq, "dead", { select })).items[0]!.skipped, "tooLarge");
    await redrive(bq, "dead", { select, limits: { maxBytes: 1e6, maxValues: 1e6, maxNesting: 9 } });
    const [moved] = await Array.fromAsync(bq.peek());
    assert.deepEqual(JSON.parse(decodeUtf8(moved!.body)!).data, data);
    await bq.close();
  });
}

test("the limits hold inside encrypted members, for all of them together", async () => {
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
  const [within, past] = [[[zeros(24), zeros(24)], [[[]]]], [[zeros(24), zeros(25)], [[[[]]]]]];
  for (const list of [...past, ...within]) await bq.publish(URN, { list });
  await bq.consume({ waitMs: 0 });
  assert.deepEqual(seen, within);
  assert.match(errors[0]!, /'list\[1\]': .* more than 50 values, which is limits.maxValues$/);
  assert.match(errors[1]!, /'list\[0\]': .* nests deeper than 5 levels$/);
  assert.equal((await bq.size("dead")).ready, 2);
  await bq.close();
});

test("limits that cannot hold are refused", () => {
  for (
    const limits of [{ maxBytes: 0 }, { maxValues: "9" }, { maxNesting: 1_001 }, { bytes: 1 }, 7]
  ) {
    assert.throws(() => new BabelQueue(memory(), { limits } as never), /option 'limits/);
  }
});

test("a webhook rejects a message past a limit alone, and refuses a batch with too many values", async () => {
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
  assert.equal((await post(TOO_MANY)).status, 413);
  await bq.close();
});

test("Redis frames a large body as it does a small one, and parses no frame with too many values", () => {
  const [headers, body] = [{ tenant: "7" }, '€"\n'.repeat(900_000)];
  const framed = frame(encodeUtf8(body), headers);
  assert.ok(decodeUtf8(framed) === JSON.stringify({ __bq_frame: 1, headers, body }));
  const stored = encodeUtf8(`{"__bq_frame":1,"body":"","more":${TOO_MANY}}`);
  assert.equal(unframe(stored).body.length, stored.length);
});
