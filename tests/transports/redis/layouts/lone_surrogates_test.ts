/**
 * Tests jobs whose data has a _lone surrogate_, such as half of an emoji (`checkNew` in
 * `runtime/publish/preparer.ts`). Such a body is poison on the zset layout, but not on legacy.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

const URN = "urn:babel:comments:index";
const PARENT_URN = "urn:babel:threads:index";
const HALF_EMOJI = "🎉".slice(0, 1);
const REFUSAL = /\/data\/text: .*lone surrogate.*zset.*toWellFormed\(\)/;

function createClient(layout: "zset" | "legacy"): BabelQueue {
  const options = { queue: freshQueue(), companion: true, onEvent() {} };
  return new BabelQueue(redis(broker().url, { layout }), options);
}

test("on zset, a job with a lone surrogate is refused, and nothing is stored", async () => {
  await using bq = createClient("zset");
  const jobs = new Jobs(bq);
  const messageId = crypto.randomUUID();
  await assert.rejects(
    jobs.publish(URN, { text: HALF_EMOJI }, { messageId }),
    { code: "invalid_data", message: REFUSAL },
  );
  assert.equal(await jobs.status(messageId), undefined);
  assert.equal((await bq.size()).ready, 0);
}, { ignore });

test("on zset, a part with a lone surrogate fails its parent", async () => {
  await using bq = createClient("zset");
  const jobs = new Jobs(bq).handle(PARENT_URN, () => {}, {
    after: () => [{ message: URN, data: { text: HALF_EMOJI } }],
    maxAttempts: 1,
  });
  const id = await jobs.publish(PARENT_URN, {});
  void bq.run();
  await assert.rejects(jobs.result(id), { message: REFUSAL });
}, { ignore });

test("on zset, a job runs if its lone surrogate is in an encrypted field", async () => {
  await using bq = createClient("zset");
  const schemas = mapProvider({ [URN]: { properties: { text: { "x-gdpr-sensitive": true } } } });
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
  const jobs = new Jobs(bq).handle(URN, ({ text }) => text);
  const id = await jobs.publish(URN, { text: HALF_EMOJI });
  void bq.run();
  assert.equal(await jobs.result(id), HALF_EMOJI);
}, { ignore });

test("on legacy, a job with a lone surrogate runs", async () => {
  await using bq = createClient("legacy");
  const jobs = new Jobs(bq).handle(URN, ({ text }) => text);
  const id = await jobs.publish(URN, { text: HALF_EMOJI });
  void bq.run();
  assert.equal(await jobs.result(id), HALF_EMOJI);
}, { ignore });
