/**
 * The warning about headers that a layout drops.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { redis } from "@bq/redis";
import { freshQueue, QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const URN = "urn:babel:orders:created";

for (const layout of ["zset", "legacy"] as const) {
  const what = layout === "zset" ? "are dropped with one warning" : "travel without a warning";
  // Contract: C305, G8, G8a, R5.
  test(`headers ${what}, ${layout}`, async () => {
    const seen = recorder();
    const bq = new BabelQueue(redis({ url: broker().url, layout }), {
      queue: freshQueue(),
      deadLetter: true,
      onEvent: seen,
    });
    const came: string[] = [];
    bq.handle(URN, (_, { headers }) => came.push(Object.keys(headers).join()));
    await bq.publish(URN, {}, { headers: { "": "blank" } });
    assert.deepEqual(seen.of("warning"), []);
    for (let n = 0; n < 3; n++) await bq.publish(URN, {}, { headers: { tenant: "7" } });
    await bq.consume({ maxMessages: 4 });
    const dropped = layout === "zset";
    assert.deepEqual(came, dropped ? ["", "", "", ""] : ["", "tenant", "tenant", "tenant"]);
    const warnings = seen.of("warning").map(({ code, message }) => `${code}: ${message}`);
    assert.equal(warnings.length, dropped ? 1 : 0);
    if (dropped) {
      assert.match(warnings[0]!, /headersDropped: the headers of a message published to 'q-/);
    }
    await bq.close();
  }, { ignore });
}

// Contract: G8a, R80.
test(
  "the headers of a body that is not UTF-8 are dropped with one warning",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { bq, seen } = fixture.clientOn(redis(broker().url));
      const body = Uint8Array.of(0x7b, 0xff);
      await bq.publishRaw(fixture.queue, body);
      assert.deepEqual(seen.of("warning"), []);
      for (const _ of [1, 2]) {
        await bq.publishRaw(fixture.queue, body, { headers: { tenant: "7" } });
      }
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["headersDropped"]);
      assert.match(seen.of("warning")[0]!.message, /not UTF-8/);
      const stored = await Array.fromAsync(bq.peek(fixture.queue), (message) => [...message.body]);
      assert.deepEqual(stored, Array(3).fill([...body]));
    }),
  { ignore },
);

test(
  "a key, for which Redis has no place, is dropped with a warning",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { bq, seen } = fixture.clientOn(redis(broker().url));
      await bq.publish(URN, {}, { key: "tenant-7" });
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["keyDropped"]);
    }),
  { ignore },
);
