/**
 * Tests the warnings about headers and keys that Redis cannot store
 * (`transports/redis/publishing/warnings.ts` and `runtime/publish/publish_warnings.ts`).
 *
 * The zset layout stores no headers. The legacy layout wraps the headers and the body in JSON,
 * which works only for a UTF-8 body.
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

const LAYOUTS = [
  {
    layout: "zset",
    result: "drops headers, and warns once",
    expectedNames: ["", "", "", ""],
    warningCount: 1,
  },
  {
    layout: "legacy",
    result: "delivers headers without a warning",
    expectedNames: ["", "tenant", "tenant", "tenant"],
    warningCount: 0,
  },
] as const;
for (const { layout, result, expectedNames, warningCount } of LAYOUTS) {
  // Contract: C305, G8, G8a, R5.
  test(`the ${layout} layout ${result}`, async () => {
    const seen = recorder();
    const bq = new BabelQueue(redis({ url: broker().url, layout }), {
      queue: freshQueue(),
      deadLetter: true,
      onEvent: seen,
    });
    const headerNames: string[] = [];
    bq.handle(URN, (_, { headers }) => headerNames.push(Object.keys(headers).join()));

    // Both layouts ignore a header with an empty name, without a warning.
    await bq.publish(URN, {}, { headers: { "": "blank" } });
    assert.deepEqual(seen.of("warning"), []);

    for (let n = 0; n < 3; n++) await bq.publish(URN, {}, { headers: { tenant: "7" } });
    await bq.consume({ maxMessages: 4 });
    assert.deepEqual(headerNames, expectedNames);
    const warnings = seen.of("warning").map(({ code, message }) => `${code}: ${message}`);
    assert.equal(warnings.length, warningCount, `the warnings are ${JSON.stringify(warnings)}`);
    for (const warning of warnings) {
      assert.match(warning, /headersDropped: the headers of a message published to 'q-/);
    }
    await bq.close();
  }, { ignore });
}

// Contract: G8a, R80.
test(
  "a body that is not UTF-8 loses its tracing headers with one warning",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { bq, seen } = fixture.clientOn(redis(broker().url));
      const body = Uint8Array.of(0x7b, 0xff);
      await bq.publishRaw(fixture.queue, body);
      assert.deepEqual(seen.of("warning"), []);

      for (let n = 0; n < 2; n++) {
        await bq.publishRaw(fixture.queue, body, { headers: { tracestate: "shop=7" } });
      }
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["headersDropped"]);
      assert.match(seen.of("warning")[0]!.message, /not UTF-8/);
      const stored = await Array.fromAsync(bq.peek(fixture.queue), (message) => [...message.body]);
      assert.deepEqual(stored, Array(3).fill([...body]));
    }),
  { ignore },
);

for (const delayMs of [0, 60_000]) {
  test(
    `publishRaw() refuses a binary body with headers, with a delay of ${delayMs} ms`,
    () =>
      new QueueFixture().run(async (fixture) => {
        const { bq } = fixture.clientOn(redis(broker().url), { companion: true });
        const options = { headers: { "content-encoding": "gzip" }, delayMs };
        await assert.rejects(bq.publishRaw(fixture.queue, Uint8Array.of(0x1f, 0x8b), options), {
          code: "unsupported",
          message: /'content-encoding' would be lost.*Base64/,
        });
        assert.equal((await bq.size()).ready, 0);
        await bq.publishRaw(fixture.queue, new TextEncoder().encode("é"), options);
      }),
    { ignore },
  );
}

test(
  "publish() drops a message's `key` with a warning, because Redis cannot store it",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { bq, seen } = fixture.clientOn(redis(broker().url));
      await bq.publish(URN, {}, { key: "tenant-7" });
      assert.deepEqual(seen.of("warning").map(({ code }) => code), ["keyDropped"]);
    }),
  { ignore },
);
