/**
 * Tests that the message layout of `transports/artemis/message.ts` works with Artemis' own JMS
 * client, which knows nothing about this library. The client runs in a Java child process.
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

function jmsTest(name: string, work: (fixture: Fixture, client: Jms) => Promise<void>): void {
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

jmsTest(
  "a JMS consumer reads a published message's type, correlation id, time, text and properties",
  async (fixture, client) => {
    const transport = await fixture.transport();
    const headers = { traceparent: SAMPLE_TRACEPARENT, "bq-replay-bypass": "1" };
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), headers }]);
    const message = await client.receive(fixture.queue);
    assert.deepEqual(message, {
      class: "TextMessage",
      type: SAMPLE_URN,
      correlation: SAMPLE_TRACE_ID,
      timestamp: "1760000000123", // `meta.created_at` in the sample body
      deliveries: "1",
      text: SAMPLE_BODY,
      "property:bq_schema_version": "1",
      "property:bq_source_lang": "go",
      "property:bq_attempts": "0",
      "property:bq_app_id": "babelqueue",
      "property:traceparent": SAMPLE_TRACEPARENT,
      "property:bq-replay-bypass": "1",
      "property:bq_replay_bypass": "1",
    });
  },
);

jmsTest(
  "JMSXDeliveryCount includes the deliveries that our worker failed",
  async (fixture, client) => {
    const { bq } = fixture.client({ maxAttempts: 5 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
    await bq.consume({ maxMessages: 2, waitMs: 30_000 });
    await bq.close();
    const { deliveries, text } = await client.receive(fixture.queue);
    // The count covers the two failed deliveries and the current delivery.
    assert.equal(deliveries, "3");
    assert.equal(text, SAMPLE_BODY);
  },
);

jmsTest(
  "a JMS consumer reads a dead letter, including a non-ASCII error message",
  async (fixture, client) => {
    const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("größe");
    });
    await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
    await bq.consume({ maxMessages: 1, waitMs: 30_000 });
    const { type, correlation, text } = await client.receive(fixture.dead);
    assert.equal(type, SAMPLE_URN);
    assert.equal(correlation, SAMPLE_TRACE_ID);
    assert.equal(JSON.parse(text!).dead_letter.error, "größe");
  },
);

jmsTest(
  "a worker handles a JMS producer's message, and receives its properties as headers",
  async (fixture, client) => {
    const { bq, seen } = fixture.client({ deadLetter: true });
    const handled: unknown[] = [];
    bq.handle(SAMPLE_URN, (data, ctx) => {
      const { attempt, traceId, replay } = ctx;
      handled.push({ data, attempt, traceId, headers: { ...ctx.headers }, replay });
    });
    await client.send(fixture.queue, {
      type: SAMPLE_URN,
      correlation: "another",
      text: SAMPLE_BODY,
      properties: { tenant: "größe 7", bq_schema_version: "1", bq_replay_bypass: "1" },
    });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const headers = { tenant: "größe 7", "bq-replay-bypass": "1" };
    assert.deepEqual(handled, [{
      data: { id: 7, tags: [] },
      attempt: 1,
      traceId: SAMPLE_TRACE_ID,
      headers,
      replay: true,
    }]);
    assert.deepEqual(seen.of("warning"), []);
  },
);

jmsTest(
  "a JMS message with an unsupported bq_schema_version is dead-lettered unchanged",
  async (fixture, client) => {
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
  },
);
