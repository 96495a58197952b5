/**
 * Worked cases on what never meets a handler, and on who decides the route, on the memory
 * transport.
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

const nested = (lists: number): string =>
  `{"job":"${SAMPLE_URN}","data":{"a":${"[".repeat(lists)}${"]".repeat(lists)}}}`;

/** Returns a record without its cause, which the contract does not fix. */
const withoutCause = (record: string): string =>
  record.replace(/(Undecodable BabelQueue body: )[^"\\]*/, "$1CAUSE");

test("the worker writes the record of every kind of poison", async () => {
  const poison: (string | Uint8Array)[] = [
    '{"x":1}',
    "{}",
    "not json",
    "",
    "[1,2]",
    new Uint8Array([...bytes('{"a":"'), 0xff, ...bytes('","attempts":0}')]),
    '{"n":12345678901234567890}',
    sampleBodyWith({ data: '"data":{"a":[{"n":-2e999}]}' }),
    sampleBodyWith({ data: `"data":{"n":${"9".repeat(400)}}` }),
    nested(999),
    '{"x":1,"dead_letter":{}}',
    ' \t{"x" : 1, "x":2}\n',
    '\ufeff{"job":"urn:babel:shop:paid"}',
    sampleBodyWith({ data: '"data":{"a":"\\ud800"}', attempts: '"attempts":"1"' }),
  ];
  await withFixture(
    { deadLetter: true },
    succeedingHandler,
    async ({ bq, transport, seen, calls }) => {
      for (const body of poison) await inject(bq, QUEUE, body);
      assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, poison.length);
      const records = await queuedBodies(transport, DLQ);
      assert.deepEqual(records.map(withoutCause), poison.map((body) => poisonText(body, 0, QUEUE)));
      assert.equal(seen.of("poison").length, poison.length);
      assert.equal(calls.length, 0);
    },
  );
});

test("the largest legal nesting and an underflow meet the handler", async () => {
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, calls }) => {
    await inject(bq, QUEUE, nested(998));
    await inject(bq, QUEUE, sampleBodyWith({ data: '"data":{"n":3e-999}' }));
    assert.equal((await bq.consume(UNTIL_EMPTY)).handled, 2);
    assert.deepEqual(calls[1], [{ n: 0 }, 1]);
  });
});

test("an unknown URN under strategy dead_letter is written as it came", async () => {
  await withFixture({ onUnknownUrn: "dead_letter" }, null, async ({ bq, transport }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    assert.equal((await bq.consume(UNTIL_EMPTY)).deadLettered, 1);
    assert.deepEqual(await queuedBodies(transport, DLQ), [
      `${SAMPLE_BODY.slice(0, -1)},${deadLetterText("unknown_urn", 0, "shop")}}`,
    ]);
  });
});

/** Policy, dead-letter queue, and what becomes of a gated message without one; memory has no native place. */
const GATING = {
  "SQS": [sqsPolicy(), `${QUEUE}-dlq`, "left"],
  "Service Bus": [serviceBusPolicy(), DLQ, null],
  "Pulsar": [pulsarPolicy({ subscriptionType: "Shared" }), DLQ, "dropped"],
  "Kafka": [kafkaPolicy({ tiers: true }), DLQ, "dropped"],
  "Artemis": [artemisPolicy(), DLQ, "dropped"],
} as const;

for (const [broker, [policy, deadLetterQueue, off]] of Object.entries(GATING)) {
  // Contract: G20.
  test(`the worker of ${broker} settles a gated body unread`, async () => {
    const gated = (): MemoryTransport => memoryWithTraits({ schemaVersion: "2" }, policy);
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
      gated(),
    );
    if (off === null) return;
    await withFixture(
      { onUnknownUrn: "release" },
      succeedingHandler,
      async ({ bq, transport, seen, calls }) => {
        await inject(bq, QUEUE, SAMPLE_BODY);
        await bq.consume(UNTIL_EMPTY);
        assert.equal(seen.of(off).length, 1);
        assert.equal(calls.length, 0);
        assert.deepEqual(await queuedBodies(transport, deadLetterQueue), []);
      },
      gated(),
    );
  });

  test(`the worker of ${broker} validates a body that passes the gate`, async () => {
    const body = sampleBodyWith({
      meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
    });
    for (const schemaVersion of [undefined, "", "\t\n\v\f\r ", "1"]) {
      const open = memoryWithTraits({ schemaVersion }, policy);
      await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
        await inject(bq, QUEUE, SAMPLE_BODY);
        await inject(bq, QUEUE, body);
        await bq.consume(UNTIL_EMPTY);
        assert.equal(calls.length, 1, JSON.stringify(schemaVersion));
        assert.deepEqual(seen.of("deadLettered").map(({ reason }) => reason), ["poison"]);
      }, open);
    }
  });
}

// Contract: G50.
test("a native route decides, the body stays, and one event reports the mismatch", async () => {
  const alias = "urn:babel:alias:x";
  const routed = memoryWithTraits({ route: ` ${alias}\t` });
  await withFixture({}, failingHandler, async ({ bq, transport, seen, calls }) => {
    const urns: [string, string][] = [];
    bq.handle(alias, (_, ctx) => {
      urns.push([ctx.urn, ctx.envelope.job]);
      throw new Error("boom");
    });
    await inject(bq, QUEUE, SAMPLE_BODY);
    await bq.consume(ONE_DELIVERY);
    assert.deepEqual(urns, [[alias, SAMPLE_URN]]);
    assert.equal(calls.length, 0);
    const mismatches = seen.of("warning").filter(({ code }) => code === "routeMismatch");
    assert.equal(mismatches.length, 1);
    assert.deepEqual(await queuedBodies(transport, QUEUE), [BODY_AFTER_ONE_ATTEMPT]);
  }, routed);
});

test("a blank native route leaves the decision to the body", async () => {
  await withFixture({}, succeedingHandler, async ({ bq, seen, calls }) => {
    await inject(bq, QUEUE, SAMPLE_BODY);
    await bq.consume(UNTIL_EMPTY);
    assert.equal(calls.length, 1);
    assert.equal(seen.of("warning").some(({ code }) => code === "routeMismatch"), false);
  }, memoryWithTraits({ route: " \t" }));
});

test("a native route gives no identity to a body that has none", async () => {
  await withFixture({ deadLetter: true }, succeedingHandler, async ({ bq, seen, calls }) => {
    await inject(bq, QUEUE, '{"x":1}');
    await bq.consume(UNTIL_EMPTY);
    assert.equal(calls.length, 0);
    assert.equal(seen.of("poison").length, 1);
  }, memoryWithTraits({ route: SAMPLE_URN }));
});
