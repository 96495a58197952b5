/**
 * Tests the transport (`transports/rabbitmq/`, mainly `message.ts`) against the rules in
 * `docs/contract/rabbitmq.md`, on a real broker.
 *
 * A _poison_ message has a body that cannot be decoded as an envelope of the supported version. To
 * retry a message, a worker publishes a _copy_ and acknowledges the original.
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

function it(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker(), work), { ignore });
}

it(
  "publish() uses the default exchange, and sets the contract's properties and typed headers",
  async (fixture) => {
    const { transport } = await fixture.open();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const message = await fixture.admin.take(fixture.queue);
    assert.equal(bodyOf(message), SAMPLE_BODY);
    assert.equal(message.fields.exchange, "");
    assert.equal(message.fields.routingKey, fixture.queue);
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
it(
  "publish() sends a custom header as text, but does not let it override a contract header",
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

it(
  "publish() declares a durable, non-exclusive queue without auto-delete or arguments",
  async (fixture) => {
    const { transport } = await fixture.open();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);

    // The broker accepts a second declaration only if it matches the existing queue.
    const expected = { durable: true, exclusive: false, autoDelete: false, arguments: {} };
    assert.equal(await fixture.admin.matches(fixture.queue, expected), true);
    assert.equal(
      await fixture.admin.matches(fixture.queue, { ...expected, durable: false }),
      false,
    );
    assert.equal(
      await fixture.admin.matches(fixture.queue, { ...expected, autoDelete: true }),
      false,
    );
    assert.equal(
      await fixture.admin.matches(fixture.queue, { ...expected, arguments: { "x-max-length": 5 } }),
      false,
    );
  },
);

it(
  "a message that fails its last attempt moves to the dead-letter queue with its attempt count",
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
    assert.equal(attempts, 3);
    assert.equal(dead_letter.attempts, 3);
    assert.equal(dead_letter.reason, "failed");
    assert.equal(headersOf(record)["x-attempts"], 3);
    assert.equal(propertiesOf(record)["type"], SAMPLE_URN);
    await bq.close();
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  },
);

/** A well-formed envelope with an unsupported schema version. */
const VERSION_2 = sampleBodyWith({
  meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
});

/**
 * `headerCount` is the original's `x-attempts` header, and `copyCounts` is that header on each
 * copy. The third attempt is the last, so it leaves no copy.
 */
const POISON_CASES = [
  { what: "a body that is not JSON", poison: "not json", copyCounts: [1, 2] },
  { what: "a version 2 body with 0 attempts", poison: VERSION_2, copyCounts: [1, 2] },
  { what: "a version 2 body with x-attempts", poison: VERSION_2, headerCount: 1, copyCounts: [2] },
  {
    what: "the Python SDK's poison retry with x-attempts",
    poison: '{"attempts":1}',
    headerCount: 1,
    copyCounts: [2],
  },
  {
    what: "the Python SDK's poison retry without x-attempts",
    poison: '{"attempts":1}',
    copyCounts: [1, 2],
  },
];

for (const { what, poison, headerCount, copyCounts } of POISON_CASES) {
  // Contract: C155, Q11.
  it(
    `with 'deadLetter: false', poison is retried unchanged, counted in x-attempts, and then dropped: ${what}`,
    async (fixture) => {
      await fixture.admin.declare(fixture.queue);
      await fixture.admin.put(fixture.queue, poison, {
        messageId: "m-7",
        priority: 3,
        ...(headerCount === undefined ? {} : { headers: { "x-attempts": headerCount } }),
      });

      // Each iteration runs one attempt, then takes the copy, inspects it and puts it back.
      const counts: unknown[] = [];
      for (;;) {
        const { bq, seen } = fixture.client({ maxAttempts: 3, deadLetter: false });
        bq.handle(SAMPLE_URN, () => assert.fail("poison reached the handler"));
        await bq.consume(ONE_MESSAGE);
        await bq.close();
        assert.equal(seen.of("poison").length, 1);
        if (seen.of("dropped").length > 0) break;
        const copy = await fixture.admin.take(fixture.queue);
        assert.equal(bodyOf(copy), poison);
        assert.equal(copy.properties.messageId, "m-7");
        assert.equal(copy.properties.priority, 3);
        counts.push(headersOf(copy)["x-attempts"]);
        assert.ok(counts.length < 3, `still not dropped after copies with x-attempts ${counts}`);
        await fixture.admin.put(fixture.queue, copy.content, copy.properties);
      }
      assert.deepEqual(counts, copyCounts);
      assert.equal(await fixture.admin.count(fixture.queue), 0);
      assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), null);
    },
  );
}

// Contract: Q13.
it("a body with another schema version is poison, because RabbitMQ has no version gate", async (fixture) => {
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
it("the attempt count in the body takes precedence over the x-attempts header", async (fixture) => {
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
  // The body records one earlier attempt. The header would have made this attempt 5.
  assert.deepEqual(attempts, [2]);
});
