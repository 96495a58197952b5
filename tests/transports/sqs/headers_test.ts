/**
 * Tests that a new message is refused if SQS would drop one of its headers (`checkHeaders` in
 * `transports/sqs/message.ts`). SQS has room for four headers.
 *
 * @module
 * @level short
 * @portable short
 */

import { BabelQueue } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import { sqsFetch } from "@bq/sqs/fetch";
import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

const URN = "urn:babel:reports:build";
/** These names sort after `traceparent`. */
const FOUR = { "x-a": "1", "x-b": "2", "x-c": "3", "x-tenant": "acme" };
const FIVE = { ...FOUR, "user-agent": "app/2" };
const NO_ROOM = { code: "unsupported", message: /room for 4 headers.*'data' or 'meta'/ };
const DAY_MS = 86_400_000;

function sqsTest(title: string, run: (bq: BabelQueue) => Promise<void>): void {
  test(`sqs: ${title}`, () =>
    withFixture(broker().url, async (fixture) => {
      const options = { queue: fixture.queue, companion: memoryCompanion(), onEvent() {} };
      const bq = new BabelQueue(fixture.make(), options);
      await run(bq).finally(() => bq.close());
    }), { ignore });
}

sqsTest("a publish, a timer and an outbox refuse a fifth header", async (bq) => {
  const headers = FIVE;
  await assert.rejects(bq.publish(URN, {}, { headers }), NO_ROOM);
  await assert.rejects(bq.publish(URN, {}, { headers, delayMs: DAY_MS }), NO_ROOM);
  const outbox = new Outbox(bq, new InMemoryOutboxStore());
  await assert.rejects(outbox.publish(null, URN, {}, { headers }), NO_ROOM);
});

sqsTest("a publish refuses a fifth header that a plugin adds", async (bq) => {
  bq.use({ name: "agent", publish: (_, next) => next({ headers: FIVE }) });
  await assert.rejects(bq.publish(URN, {}), NO_ROOM);
});

sqsTest("a publish refuses a header with an illegal name or value", async (bq) => {
  await assert.rejects(bq.publish(URN, {}, { headers: { "a b": "1" } }), /header name 'a b'/);
  await assert.rejects(bq.publish(URN, {}, { headers: { a: "\u0001" } }), /'a' has a character/);
});

sqsTest("the trace headers do not count, and are dropped before any other", async (bq) => {
  const traceparent = `00-${"1".repeat(32)}-${"2".repeat(16)}-01`;
  await bq.publish(URN, {}, { headers: { ...FOUR, traceparent, tracestate: "a=1" } });
  const received: object[] = [];
  bq.handle(URN, (_, { headers }) => void received.push({ ...headers }));
  await eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(received, [FOUR]);
  });
});

sqsTest("the headers of other propagators do not count, and displace no header", async (bq) => {
  const propagated = { baggage: "user=7", "sentry-trace": "1-2-1", "x-b3-sampled": "1" };
  bq.use({
    name: "tracing",
    publish: ({ headers }, next) => next({ headers: { ...headers, ...propagated } }),
  });
  await bq.publish(URN, {}, { headers: FOUR });
  const received: object[] = [];
  bq.handle(URN, (_, { headers }) => void received.push({ ...headers }));
  await eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(received, [FOUR]);
  });
});

sqsTest("the other trace headers do not displace traceparent", async (bq) => {
  const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
  const kept = { tenant: "7", user: "8", zone: "9", traceparent };
  await bq.publish(URN, {}, {
    headers: { ...kept, baggage: "user=7", "x-b3-sampled": "1", "x-datadog-trace-id": "1" },
  });
  const received: object[] = [];
  bq.handle(URN, (_, { headers }) => void received.push({ ...headers }));
  await eventually(async () => {
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(received, [kept]);
  });
});

test("sqsFetch() refuses a fifth header", async () => {
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  const bq = new BabelQueue(
    sqsFetch({ url: "sqs://us-east-1", endpoint: broker().url, credentials }),
  );
  await assert.rejects(bq.publish(URN, {}, { headers: FIVE }), NO_ROOM).finally(() => bq.close());
}, { ignore });
