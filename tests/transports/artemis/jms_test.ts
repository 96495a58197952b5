/**
 * The view of JMS: what a client of the broker's own, which knows nothing of us, reads and sends.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import {
  SAMPLE_BODY,
  SAMPLE_TRACE_ID,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
} from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import { Jms } from "./jms/jms.ts";
import { type Fixture, nativeText, withFixture } from "./fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function jms(name: string, work: (fixture: Fixture, client: Jms) => Promise<void>): void {
  test(name, () =>
    withFixture(broker().url, async (fixture) => {
      const client = await Jms.start(broker().port);
      try {
        await work(fixture, client);
      } finally {
        await client.close();
      }
    }), { ignore });
}

jms(
  "a JMS consumer reads type, correlation id, time and text of what we publish",
  async (fixture, client) => {
    const transport = await fixture.transport();
    const headers = { traceparent: SAMPLE_TRACEPARENT, "bq-replay-bypass": "1" };
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), headers }]);
    const message = await client.receive(fixture.queue);
    assert.deepEqual(message, {
      class: "TextMessage",
      type: SAMPLE_URN,
      correlation: SAMPLE_TRACE_ID,
      timestamp: "1760000000123",
      deliveries: "1",
      text: SAMPLE_BODY,
      "property:bq_schema_version": "1",
      "property:bq_source_lang": "go",
      "property:bq_attempts": "0",
      "property:bq_app_id": "babelqueue",
      "property:traceparent": SAMPLE_TRACEPARENT,
      "property:bq_replay_bypass": "1",
    });
  },
);

jms("a JMS consumer counts the deliveries that we failed", async (fixture, client) => {
  const { bq } = fixture.client({ maxAttempts: 5 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("fails");
  });
  await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
  await bq.consume({ maxMessages: 2, waitMs: 30_000 });
  await bq.close();
  const { deliveries, text } = await client.receive(fixture.queue);
  assert.deepEqual([deliveries, text], ["3", SAMPLE_BODY]);
});

jms("a JMS consumer reads a record and its text", async (fixture, client) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("größe");
  });
  await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const { type, correlation, text } = await client.receive(fixture.dead);
  assert.deepEqual([type, correlation], [SAMPLE_URN, SAMPLE_TRACE_ID]);
  assert.equal(JSON.parse(text!).dead_letter.error, "größe");
});

jms("what a JMS producer sends is handled, its properties are headers", async (fixture, client) => {
  const { bq, seen } = fixture.client({ deadLetter: true });
  const came: unknown[] = [];
  bq.handle(SAMPLE_URN, (data, ctx) => {
    came.push([data, ctx.attempt, ctx.traceId, { ...ctx.headers }, ctx.replay]);
  });
  await client.send(fixture.queue, {
    type: SAMPLE_URN,
    correlation: "another",
    text: SAMPLE_BODY,
    properties: { tenant: "größe 7", bq_schema_version: "1", bq_replay_bypass: "1" },
  });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  const headers = { tenant: "größe 7", "bq-replay-bypass": "1" };
  assert.deepEqual(came, [[{ id: 7, tags: [] }, 1, SAMPLE_TRACE_ID, headers, true]]);
  assert.equal(seen.of("warning").length, 0);
});

jms("a version that a JMS producer sets is gated", async (fixture, client) => {
  const { bq } = fixture.client({ deadLetter: true });
  const properties = { bq_schema_version: "2" };
  await client.send(fixture.queue, {
    type: SAMPLE_URN,
    correlation: SAMPLE_TRACE_ID,
    text: SAMPLE_BODY,
    properties,
  });
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 10_000 })).deadLettered, 1);
  const [record = {}] = await fixture.peer.receive(fixture.dead);
  assert.equal(nativeText(record), SAMPLE_BODY);
  assert.equal(record.application_properties?.["bq_schema_version"], "2");
});
