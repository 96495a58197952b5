/**
 * Worked cases of the contract on RabbitMQ, on a real broker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import {
  bodyOf,
  type Fixture,
  headersOf,
  ONE_MESSAGE,
  propertiesOf,
  withFixture,
} from "./fixture.ts";
import {
  BODY_AFTER_TWO_ATTEMPTS,
  META_MEMBER,
  SAMPLE_BODY,
  SAMPLE_MESSAGE_ID,
  SAMPLE_TRACE_ID,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../contract/vectors.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

function vector(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker(), work), { ignore });
}

vector(
  "a publish goes to the default exchange, with every slot and typed headers",
  async (fixture) => {
    const { transport } = await fixture.open();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const message = await fixture.admin.take(fixture.queue);
    assert.equal(bodyOf(message), SAMPLE_BODY);
    assert.deepEqual([message.fields.exchange, message.fields.routingKey], ["", fixture.queue]);
    assert.deepEqual(propertiesOf(message), {
      type: SAMPLE_URN,
      correlationId: SAMPLE_TRACE_ID,
      messageId: SAMPLE_MESSAGE_ID,
      appId: "babelqueue",
      contentType: "application/json",
      contentEncoding: "utf-8",
      deliveryMode: 2,
    });
    assert.deepEqual(headersOf(message), {
      "x-attempts": 0,
      "x-schema-version": 1,
      "x-source-lang": "go",
    });
  },
);

// Contract: Q4.
vector(
  "a rider travels as text, and one named like a header of the contract does not",
  async (fixture) => {
    const { transport } = await fixture.open();
    const headers = { traceparent: SAMPLE_TRACEPARENT, "x-attempts": "99" };
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), headers }]);
    assert.deepEqual(headersOf(await fixture.admin.take(fixture.queue)), {
      traceparent: SAMPLE_TRACEPARENT,
      "x-attempts": 0,
      "x-schema-version": 1,
      "x-source-lang": "go",
    });
  },
);

vector(
  "a queue is declared durable, not exclusive, not deleted by itself, without arguments",
  async (fixture) => {
    const { transport } = await fixture.open();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const same = { durable: true, exclusive: false, autoDelete: false, arguments: {} };
    assert.equal(await fixture.admin.matches(fixture.queue, same), true);
    assert.equal(await fixture.admin.matches(fixture.queue, { ...same, durable: false }), false);
    assert.equal(await fixture.admin.matches(fixture.queue, { ...same, autoDelete: true }), false);
    assert.equal(
      await fixture.admin.matches(fixture.queue, { ...same, arguments: { "x-max-length": 5 } }),
      false,
    );
  },
);

vector(
  "the last failure is a record on the dead-letter queue, and the message is gone",
  async (fixture) => {
    const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 3 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("boom");
    });
    await bq.publishRaw(fixture.queue, bytes(BODY_AFTER_TWO_ATTEMPTS));
    await bq.consume(ONE_MESSAGE);
    // A second delivery would arrive here.
    await bq.consume();
    assert.equal(seen.of("deadLettered").length, 1);
    const record = await fixture.admin.take(`${fixture.queue}.dlq`);
    const { attempts, dead_letter } = JSON.parse(bodyOf(record));
    assert.deepEqual([attempts, dead_letter.attempts, dead_letter.reason], [3, 3, "failed"]);
    assert.equal(headersOf(record)["x-attempts"], 3);
    assert.equal(propertiesOf(record)["type"], SAMPLE_URN);
    await bq.close();
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  },
);

/** A readable envelope with an unknown version. */
const VERSION_2 = sampleBodyWith({
  meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
});

for (
  const [what, poison, earlier, wanted] of [
    ["not JSON", "not json", undefined, [1, 2]],
    ["another version, which says 0 attempts itself", VERSION_2, undefined, [1, 2]],
    ["another version, tried before", VERSION_2, 1, [2]],
    ["what the Python SDK leaves of such a message", '{"attempts":1}', 1, [2]],
    ["the same without the count beside it", '{"attempts":1}', undefined, [1, 2]],
  ] as const satisfies readonly (readonly [string, string, number | undefined, number[]])[]
) {
  // Contract: C155, Q11.
  vector(
    `poison without a dead-letter queue comes again byte for byte, counted, then is dropped: ${what}`,
    async (fixture) => {
      await fixture.admin.declare(fixture.queue);
      await fixture.admin.put(fixture.queue, poison, {
        messageId: "m-7",
        priority: 3,
        ...(earlier === undefined ? {} : { headers: { "x-attempts": earlier } }),
      });
      const counts: unknown[] = [];
      for (;;) {
        const { bq, seen } = fixture.client({ maxAttempts: 3 });
        bq.handle(SAMPLE_URN, () => assert.fail("poison never meets a handler"));
        await bq.consume(ONE_MESSAGE);
        await bq.close();
        assert.equal(seen.of("poison").length, 1);
        if (seen.of("dropped").length > 0) break;
        const copy = await fixture.admin.take(fixture.queue);
        assert.equal(bodyOf(copy), poison);
        assert.deepEqual([copy.properties.messageId, copy.properties.priority], ["m-7", 3]);
        counts.push(headersOf(copy)["x-attempts"]);
        assert.ok(counts.length < 3, `never over: ${counts}`);
        await fixture.admin.put(fixture.queue, copy.content, copy.properties);
      }
      assert.deepEqual(counts, wanted);
      assert.equal(await fixture.admin.count(fixture.queue), 0);
      assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), null);
    },
  );
}

// Contract: Q13.
vector("a body of another schema version is poison: there is no gate", async (fixture) => {
  const { bq, seen } = fixture.client({ deadLetter: true });
  let handled = 0;
  bq.handle(SAMPLE_URN, () => void handled++);
  await bq.publishRaw(fixture.queue, bytes(VERSION_2));
  await bq.consume(ONE_MESSAGE);
  // A second delivery would arrive here.
  await bq.consume();
  assert.equal(handled, 0);
  assert.equal(seen.of("gated").length, 0);
  const record = JSON.parse(bodyOf(await fixture.admin.take(`${fixture.queue}.dlq`)));
  assert.equal(record.dead_letter.reason, "poison");
});

// Contract: Q7.
vector("the count in the body decides, not the one in the header", async (fixture) => {
  const { bq } = fixture.client();
  const attempts: number[] = [];
  bq.handle(SAMPLE_URN, (_, ctx) => void attempts.push(ctx.attempt));
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, sampleBodyWith({ attempts: '"attempts":1' }), {
    headers: { "x-attempts": 4 },
  });
  await bq.consume(ONE_MESSAGE);
  // A second delivery would arrive here.
  await bq.consume();
  assert.deepEqual(attempts, [2]);
});
