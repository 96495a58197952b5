/**
 * Tests the contract's examples of how a worker chooses a handler, and of messages that reach no
 * handler (`runtime/delivery/examine.ts`). The memory transport stands in for each broker.
 *
 * A _poison_ body is not a valid envelope. A message is _gated_ if its broker metadata names an
 * unsupported schema version. A _native route_ is a URN in the broker metadata.
 *
 * The fixture registers its handler for `SAMPLE_URN`. `calls` has the `[data, attempt]` of each
 * call to that handler, and `seen` records the worker's events.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { MemoryTransport } from "@bq/core/types";
import { inject } from "@bq/core/testing";
import { bytes } from "../fixtures/bytes.ts";
import { artemisPolicy } from "../../transports/artemis/policy.ts";
import { serviceBusPolicy } from "../../transports/azure-service-bus/policy.ts";
import { kafkaPolicy } from "../../transports/kafka/policy.ts";
import { pulsarPolicy } from "../../transports/pulsar/policy.ts";
import { sqsPolicy } from "../../transports/sqs/policy.ts";
import { test } from "../fixtures/harness.ts";
import {
  DLQ,
  failingHandler,
  memoryWithTraits,
  ONE_DELIVERY,
  QUEUE,
  queuedBodies,
  succeedingHandler,
  UNTIL_EMPTY,
  withFixture,
} from "./fixture.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  deadLetterText,
  META_MEMBER,
  poisonText,
  SAMPLE_BODY,
  SAMPLE_URN,
  sampleBodyWith,
} from "./vectors.ts";

/** The nesting limit is 1,000 levels. The envelope and `data` take two, which leaves 998 arrays. */
const bodyWithNestedArrays = (arrays: number): string =>
  `{"job":"${SAMPLE_URN}","data":{"a":${"[".repeat(arrays)}${"]".repeat(arrays)}}}`;

/** Replaces the cause in a dead letter with `CAUSE`, because the contract does not specify it. */
const withoutCause = (record: string): string =>
  record.replace(/(Undecodable BabelQueue body: )[^"\\]*/, "$1CAUSE");

test("a worker dead-letters every kind of poison body without calling the handler", async () => {
  const poison: { what: string; body: string | Uint8Array }[] = [
    { what: "an object without a URN", body: '{"x":1}' },
    { what: "an empty object", body: "{}" },
    { what: "plain text", body: "not json" },
    { what: "an empty body", body: "" },
    { what: "an array", body: "[1,2]" },
    {
      what: "invalid UTF-8",
      body: new Uint8Array([...bytes('{"a":"'), 0xff, ...bytes('","attempts":0}')]),
    },
    { what: "a long integer and no URN", body: '{"n":12345678901234567890}' },
    {
      what: "an overflowing exponent",
      body: sampleBodyWith({ data: '"data":{"a":[{"n":-2e999}]}' }),
    },
    {
      what: "an overflowing integer",
      body: sampleBodyWith({ data: `"data":{"n":${"9".repeat(400)}}` }),
    },
    { what: "one level of nesting too many", body: bodyWithNestedArrays(999) },
    { what: "a dead_letter field and no URN", body: '{"x":1,"dead_letter":{}}' },
    { what: "whitespace, a repeated field and no URN", body: ' \t{"x" : 1, "x":2}\n' },
    { what: "a byte order mark", body: '\ufeff{"job":"urn:babel:shop:paid"}' },
    {
      what: "a lone surrogate, and attempts as a string",
      body: sampleBodyWith({ data: '"data":{"a":"\\ud800"}', attempts: '"attempts":"1"' }),
    },
  ];
  await withFixture(
    { deadLetter: true },
    succeedingHandler,
    async ({ bq, transport, seen, calls }) => {
      for (const { body } of poison) await inject(bq, QUEUE, body);
      assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, poison.length);
      const records = await queuedBodies(transport, DLQ);
      assert.deepEqual(
        records.map((record, index) => ({
          what: poison[index]?.what,
          record: withoutCause(record),
        })),
        poison.map(({ what, body }) => ({ what, record: poisonText(body, 0, QUEUE) })),
      );
      assert.equal(seen.of("poison").length, poison.length);
      assert.equal(calls.length, 0);
    },
  );
});

test("a body at the nesting limit and a body whose number underflows to 0 are both handled", async () => {
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    await inject(bq, QUEUE, bodyWithNestedArrays(998));
    await inject(bq, QUEUE, sampleBodyWith({ data: '"data":{"n":3e-999}' }));
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 2);
    assert.deepEqual(calls[1], [{ n: 0 }, 1]);
  });
});

test("onUnknownUrn 'dead_letter' dead-letters the original body without counting an attempt", async () => {
  await withFixture({ onUnknownUrn: "dead_letter" }, null, async ({ bq, transport }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, 1);
    assert.deepEqual(await queuedBodies(transport, DLQ), [
      `${SAMPLE_BODY.slice(0, -1)},${deadLetterText("unknown_urn", 0, "shop")}}`,
    ]);
  });
});

/**
 * The brokers that have a version gate. `eventWithoutDlq` is the event for a gated message if
 * `deadLetter` is off. It is null for Service Bus, because the memory transport has no native
 * dead-letter queue to test that case with.
 */
const GATING_BROKERS = [
  { broker: "SQS", policy: sqsPolicy(), deadLetterQueue: `${QUEUE}-dlq`, eventWithoutDlq: "left" },
  {
    broker: "Service Bus",
    policy: serviceBusPolicy(),
    deadLetterQueue: DLQ,
    eventWithoutDlq: null,
  },
  {
    broker: "Pulsar",
    policy: pulsarPolicy({ subscriptionType: "Shared" }),
    deadLetterQueue: DLQ,
    eventWithoutDlq: "dropped",
  },
  {
    broker: "Kafka",
    policy: kafkaPolicy({ tiers: true }),
    deadLetterQueue: DLQ,
    eventWithoutDlq: "dropped",
  },
  { broker: "Artemis", policy: artemisPolicy(), deadLetterQueue: DLQ, eventWithoutDlq: "dropped" },
] as const;

for (const { broker, policy, deadLetterQueue, eventWithoutDlq } of GATING_BROKERS) {
  const gatingTransport = (): MemoryTransport => memoryWithTraits({ schemaVersion: "2" }, policy);

  // Contract: G20.
  test(`${broker}: a gated message is dead-lettered unchanged, without being decoded`, async () => {
    await withFixture(
      { deadLetter: true },
      succeedingHandler,
      async ({ bq, transport, seen, calls }) => {
        for (const body of [SAMPLE_BODY, "not json"]) await inject(bq, QUEUE, body);
        await bq.consume(UNTIL_EMPTY);
        assert.deepEqual(await queuedBodies(transport, deadLetterQueue), [SAMPLE_BODY, "not json"]);
        assert.deepEqual(seen.of("gated").map(({ version }) => version), ["2", "2"]);
        assert.equal(seen.of("poison").length, 0);
        assert.equal(calls.length, 0);
      },
      gatingTransport(),
    );
  });

  if (eventWithoutDlq !== null) {
    test(`${broker}: a gated message is ${eventWithoutDlq} if deadLetter is off`, async () => {
      await withFixture(
        { onUnknownUrn: "release", deadLetter: false },
        succeedingHandler,
        async ({ bq, transport, seen, calls }) => {
          await inject(bq, QUEUE, SAMPLE_BODY);
          await bq.consume(UNTIL_EMPTY);
          assert.equal(seen.of(eventWithoutDlq).length, 1);
          assert.equal(calls.length, 0);
          assert.deepEqual(await queuedBodies(transport, deadLetterQueue), []);
        },
        gatingTransport(),
      );
    });
  }

  for (const schemaVersion of [undefined, "", "\t\n\v\f\r ", "1"]) {
    const label = JSON.stringify(schemaVersion);
    test(`${broker}: version ${label} passes the gate, but a body of version 2 is then poison`, async () => {
      const version2Body = sampleBodyWith({
        meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
      });
      const transport = memoryWithTraits({ schemaVersion }, policy);
      await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
        await inject(bq, QUEUE, SAMPLE_BODY);
        await inject(bq, QUEUE, version2Body);
        await bq.consume(UNTIL_EMPTY);
        assert.equal(calls.length, 1);
        assert.deepEqual(seen.of("deadLettered").map(({ reason }) => reason), ["poison"]);
      }, transport);
    });
  }
}

// Contract: G50.
test("a native route overrides the body's URN with one warning, and a retry keeps the body's URN", async () => {
  const nativeRoute = "urn:babel:alias:x";
  const routedTransport = memoryWithTraits({ route: ` ${nativeRoute}\t` });
  await withFixture({}, failingHandler, async ({ bq, transport, seen, calls }) => {
    const urns: { routedBy: string; inBody: string }[] = [];
    bq.handle(nativeRoute, (_, ctx) => {
      urns.push({ routedBy: ctx.urn, inBody: ctx.envelope.job });
      throw new Error("boom");
    });
    await inject(bq, QUEUE, SAMPLE_BODY);
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(urns, [{ routedBy: nativeRoute, inBody: SAMPLE_URN }]);
    assert.equal(calls.length, 0);
    const mismatches = seen.of("warning").filter(({ code }) => code === "routeMismatch");
    assert.equal(mismatches.length, 1);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [BODY_AFTER_ONE_ATTEMPT]);
  }, routedTransport);
});

test("a message with a blank native route is routed by its body, with no routeMismatch warning", async () => {
  await withFixture({}, succeedingHandler, async ({ bq, seen, calls }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    await bq.consume(UNTIL_EMPTY);
    assert.equal(calls.length, 1);
    assert.equal(seen.of("warning").some(({ code }) => code === "routeMismatch"), false);
  }, memoryWithTraits({ route: " \t" }));
});

test("a body without a URN is poison even if the message has a native route", async () => {
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
    await inject(bq, QUEUE, '{"x":1}');
    await bq.consume(UNTIL_EMPTY);
    assert.equal(calls.length, 0);
    assert.equal(seen.of("poison").length, 1);
  }, memoryWithTraits({ route: SAMPLE_URN }));
});
