/**
 * Tests `transports/pulsar/` against the rules in `docs/contract/pulsar.md`.
 * `fixture.send` and `fixture.take` use an independent client, so they show what is on the broker.
 *
 * A worker retries a message by publishing a _copy_, and dead-letters it by publishing a _record_.
 * A _poison_ message is not a valid envelope. A _gated_ message has an unsupported schema version.
 *
 * Contract: P1, P3, P4, P5, P10, P11, P12, P12a, P13, P14, P15, P16, P18, P20.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { pulsar } from "@bq/pulsar";
import {
  BODY_AFTER_ONE_ATTEMPT,
  BODY_AFTER_TWO_ATTEMPTS,
  SAMPLE_BODY,
  SAMPLE_MESSAGE_ID,
  SAMPLE_TRACE_ID,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../../contract/vectors.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import type { Fixture } from "../fixture.ts";
import { nativeText } from "../peer.ts";
import { it } from "../shared_broker.ts";

const ONE_MESSAGE = { maxMessages: 1, waitMs: 30_000 } as const;
/** The properties that the contract requires for `SAMPLE_BODY`. */
const SAMPLE_PROPERTIES = {
  "bq-job": SAMPLE_URN,
  "bq-trace-id": SAMPLE_TRACE_ID,
  "bq-message-id": SAMPLE_MESSAGE_ID,
  "bq-schema-version": "1",
  "bq-source-lang": "go",
  "bq-attempts": "0",
};

function fail(): never {
  throw new Error("boom");
}

/** Raises the broker's redelivery count of the only message, with negative acknowledgements. */
async function redeliver(fixture: Fixture, times: number): Promise<void> {
  const subscription = await fixture.subscribe(await fixture.transport());
  for (let count = 0; count <= times; count++) {
    const [delivery] = await subscription.receive(1, 30_000);
    if (count < times) await settleOne(subscription, delivery!, { kind: "return" });
  }
  await subscription.close();
}

it("a publish writes the body and six properties, and no key or event time", async (fixture) => {
  await fixture.client().bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
  const [message] = await fixture.take();
  assert.equal(nativeText(message!), SAMPLE_BODY);
  assert.deepEqual(message!.properties, SAMPLE_PROPERTIES);
  assert.ok(!("key" in message!), `unexpected key in ${JSON.stringify(message)}`);
  assert.ok(!("eventTime" in message!), `unexpected event time in ${JSON.stringify(message)}`);
});

it("a message with 'delayMs' arrives after the delay, and has the delay in 'bq-delay'", async (fixture) => {
  const startMs = Date.now();
  await fixture.client().bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY), { delayMs: 1_500 });
  const [message] = await fixture.take();
  // The broker rounds the due time down to its tick, so allow a margin of 100 ms.
  const elapsedMs = Date.now() - startMs;
  assert.ok(elapsedMs >= 1_400, `the message arrived after ${elapsedMs} ms`);
  assert.deepEqual(message!.properties, { ...SAMPLE_PROPERTIES, "bq-delay": "1500" });
});

it("headers become properties, and never replace a property of the contract", async (fixture) => {
  // Unlike an object literal, `JSON.parse` creates `__proto__` as an ordinary property.
  const customHeaders = JSON.parse('{"__proto__":"x","é":"\\"ü\\n"}');
  const headers = { ...customHeaders, "bq-job": "urn:other", "bq-attempts": "9", "bq-delay": "9" };
  await (await fixture.transport()).publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), headers }]);
  assert.deepEqual((await fixture.take())[0]!.properties, {
    ...customHeaders,
    ...SAMPLE_PROPERTIES,
  });
});

it("a valid 'bq-attempts' overrides the body's attempt count, and an invalid one is ignored", async (fixture) => {
  const rows = [
    { inBody: 4, property: "1", earlierAttempts: 1 },
    { inBody: 5, property: "0", earlierAttempts: 0 },
    { inBody: 0, property: "6", earlierAttempts: 6 },
    // A valid property has only decimal digits, and is at most 2147483647.
    { inBody: 2, property: "x", earlierAttempts: 2 },
    { inBody: 2, property: " 1", earlierAttempts: 2 },
    { inBody: 2, property: "-1", earlierAttempts: 2 },
    { inBody: 2, property: "2147483648", earlierAttempts: 2 },
    { inBody: 4, property: undefined, earlierAttempts: 4 },
  ] as const;
  for (const { inBody, property } of rows) {
    const properties = property === undefined ? {} : { "bq-attempts": property };
    await fixture.send(sampleBodyWith({ attempts: `"attempts":${inBody}` }), { properties });
  }
  const { bq } = fixture.client({ maxAttempts: 99, concurrency: 1 });
  const counts: number[] = [];
  bq.handle(SAMPLE_URN, (_, { attempt }) => void counts.push(attempt - 1));
  await bq.consume({ ...ONE_MESSAGE, maxMessages: rows.length });
  const observed = counts.map((earlierAttempts, index) => ({ ...rows[index], earlierAttempts }));
  assert.deepEqual(observed, rows);
});

it("two negative acknowledgements count as two attempts, and closing a consumer does not count", async (fixture) => {
  // The broker forgets redelivery counts when the last consumer leaves, so keep an idle one open.
  await fixture.subscribe(
    await fixture.opened(pulsar({ url: fixture.place.url, receiverQueueSize: 0 })),
  );
  await fixture.send(SAMPLE_BODY, { properties: SAMPLE_PROPERTIES });
  await redeliver(fixture, 2);

  // The handler's first failure is attempt 3, the last one.
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 3 });
  bq.handle(SAMPLE_URN, fail);
  assert.equal((await bq.consume(ONE_MESSAGE)).deadLettered, 1);
  const [record] = await fixture.take(fixture.dead);
  assert.equal(JSON.parse(nativeText(record!)).dead_letter.attempts, 3);
});

it("'bq-job' routes a message unless it is blank, and copies and records keep it", async (fixture) => {
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 2 });
  const routes: string[] = [];
  bq.handle("urn:babel:alias:x", () => {
    routes.push("alias");
    fail();
  });
  bq.handle(SAMPLE_URN, () => void routes.push("body"));

  // With a blank property, the body's URN selects the handler.
  await fixture.send(SAMPLE_BODY, { properties: { "bq-job": " " } });
  await bq.consume(ONE_MESSAGE);

  // Otherwise the trimmed property selects the handler.
  await fixture.send(SAMPLE_BODY, { properties: { "bq-job": " urn:babel:alias:x " }, key: "k" });
  await bq.consume(ONE_MESSAGE);
  assert.equal(seen.of("warning").filter(({ code }) => code === "routeMismatch").length, 1);

  // The copy reaches the same handler, fails again, and is dead-lettered.
  await bq.consume(ONE_MESSAGE);
  assert.deepEqual(routes, ["body", "alias", "alias"]);
  const [record] = await fixture.take(fixture.dead);
  assert.equal(record!.properties["bq-job"], " urn:babel:alias:x ");
  assert.equal(record!.key, "k");
  assert.equal(JSON.parse(nativeText(record!)).job, SAMPLE_URN);
});

/** The kinds of message in the decision table. The test adds `tenant` and `bq-attempts`. */
const MESSAGES = {
  ok: { what: "a message whose handler succeeds", body: SAMPLE_BODY, properties: {} },
  failing: { what: "a message whose handler throws", body: SAMPLE_BODY, properties: {} },
  unknown: { what: "a message without a handler", body: SAMPLE_BODY, properties: {} },
  poison: { what: "a poison message", body: "not json \xff", properties: {} },
  "poison with a count": {
    what: "a poison message with 'attempts' in its body",
    body: '{"x":1,"attempts":9}',
    properties: { "bq-job": SAMPLE_URN },
  },
  gated: { what: "a gated message", body: SAMPLE_BODY, properties: { "bq-schema-version": "2" } },
} as const;

/** How each result reads in a test's title. */
const RESULT_LABELS = {
  handled: "is acknowledged",
  dropped: "is dropped",
  copy: "is retried as a copy",
  "raw record": "is dead-lettered unchanged",
  "failed record": "is dead-lettered as 'failed'",
  "unknown_urn record": "is dead-lettered as 'unknown_urn'",
  "poison record": "is dead-lettered as 'poison'",
} as const;

interface Row {
  readonly kind: keyof typeof MESSAGES;
  /** The attempts before this delivery. `maxAttempts` is 3 unless `options` overrides it. */
  readonly earlierAttempts: number;
  readonly options: BabelQueueOptions;
  readonly result: keyof typeof RESULT_LABELS;
}

const DLQ_ON = { deadLetter: true } as const;
const DLQ_OFF = { deadLetter: false } as const;
const DELETE = { onUnknownUrn: "delete" } as const;
const RELEASE = { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 1 } as const;
const DEAD_LETTER = { onUnknownUrn: "dead_letter" } as const;

const ROWS: readonly Row[] = [
  ...[DLQ_ON, DLQ_OFF, DELETE].flatMap((options): Row[] => [
    { kind: "ok", earlierAttempts: 0, options, result: "handled" },
    { kind: "failing", earlierAttempts: 0, options, result: "copy" },
  ]),
  { kind: "failing", earlierAttempts: 2, options: DLQ_ON, result: "failed record" },
  {
    kind: "failing",
    earlierAttempts: 2,
    options: { ...DLQ_ON, ...DELETE },
    result: "failed record",
  },
  { kind: "failing", earlierAttempts: 2, options: DLQ_OFF, result: "dropped" },
  {
    kind: "failing",
    earlierAttempts: 0,
    options: { ...DLQ_ON, maxAttempts: 1 },
    result: "failed record",
  },
  ...[{}, RELEASE].flatMap((strategy): Row[] => [
    { kind: "unknown", earlierAttempts: 0, options: { ...DLQ_ON, ...strategy }, result: "copy" },
    { kind: "unknown", earlierAttempts: 1, options: { ...DLQ_OFF, ...strategy }, result: "copy" },
    {
      kind: "unknown",
      earlierAttempts: 2,
      options: { ...DLQ_ON, ...strategy },
      result: "unknown_urn record",
    },
    {
      kind: "unknown",
      earlierAttempts: 2,
      options: { ...DLQ_OFF, ...strategy },
      result: "dropped",
    },
  ]),
  { kind: "unknown", earlierAttempts: 0, options: { ...DLQ_ON, ...DELETE }, result: "dropped" },
  { kind: "unknown", earlierAttempts: 0, options: { ...DLQ_OFF, ...DELETE }, result: "dropped" },
  { kind: "unknown", earlierAttempts: 0, options: DEAD_LETTER, result: "unknown_urn record" },
  {
    kind: "unknown",
    earlierAttempts: 0,
    options: { deadLetter: { queue: null }, ...DEAD_LETTER },
    result: "dropped",
  },
  { kind: "poison", earlierAttempts: 0, options: {}, result: "poison record" },
  { kind: "poison", earlierAttempts: 0, options: DLQ_ON, result: "poison record" },
  { kind: "poison", earlierAttempts: 0, options: DLQ_OFF, result: "copy" },
  { kind: "poison", earlierAttempts: 1, options: { ...DLQ_OFF, ...RELEASE }, result: "copy" },
  { kind: "poison", earlierAttempts: 2, options: DLQ_OFF, result: "dropped" },
  { kind: "poison", earlierAttempts: 0, options: { ...DLQ_ON, ...DELETE }, result: "dropped" },
  { kind: "poison", earlierAttempts: 1, options: DEAD_LETTER, result: "poison record" },
  { kind: "poison with a count", earlierAttempts: 0, options: DLQ_OFF, result: "copy" },
  { kind: "gated", earlierAttempts: 0, options: DLQ_ON, result: "raw record" },
  { kind: "gated", earlierAttempts: 9, options: DEAD_LETTER, result: "raw record" },
  { kind: "gated", earlierAttempts: 0, options: DLQ_OFF, result: "dropped" },
  { kind: "gated", earlierAttempts: 0, options: { ...DLQ_ON, ...DELETE }, result: "dropped" },
];

for (const { kind, earlierAttempts, options, result } of ROWS) {
  const { what, body } = MESSAGES[kind];
  const attempt = earlierAttempts + 1;
  const title = `${what} ${RESULT_LABELS[result]} on attempt ${attempt} with ${
    JSON.stringify(options)
  }`;
  it(title, async (fixture) => {
    const properties = {
      tenant: "7",
      ...MESSAGES[kind].properties,
      ...(earlierAttempts > 0 && { "bq-attempts": `${earlierAttempts}` }),
    };
    await fixture.send(body, { properties, key: "k" });
    const { bq, seen } = fixture.client({ maxAttempts: 3, ...options });
    if (kind !== "unknown") bq.handle(SAMPLE_URN, kind === "failing" ? fail : () => {});
    const counts = await bq.consume(ONE_MESSAGE);

    assert.deepEqual(seen.of("writeFailed"), []);
    assert.deepEqual(seen.of("disconnected"), []);
    await fixture.holds(fixture.queue, result === "copy" ? 1 : 0);
    await fixture.holds(fixture.dead, result.endsWith("record") ? 1 : 0);
    if (result === "handled" || result === "dropped") return assert.equal(counts[result], 1);

    // A copy or record is a new message that keeps the original's key and custom properties.
    const written = (await fixture.take(result === "copy" ? fixture.queue : fixture.dead))[0]!;
    const { "bq-delay": _, ...writtenProperties } = written.properties;
    assert.equal(written.key, "k");
    assert.equal(writtenProperties["tenant"], "7");
    assert.equal(written.redeliveryCount, 0);
    if (result === "copy") {
      // A valid envelope gets the new attempt count in its body. A poison body is unchanged.
      assert.equal(
        nativeText(written),
        body === SAMPLE_BODY
          ? [BODY_AFTER_ONE_ATTEMPT, BODY_AFTER_TWO_ATTEMPTS][earlierAttempts]
          : body,
      );
      assert.deepEqual(writtenProperties, {
        ...(body === SAMPLE_BODY && SAMPLE_PROPERTIES),
        ...properties,
        "bq-attempts": `${attempt}`,
        "bq-copy-for": `persistent://public/default/${fixture.queue}/babelqueue`,
      });
    } else if (result === "raw record") {
      assert.equal(nativeText(written), body);
      assert.deepEqual(writtenProperties, properties);
    } else {
      const { reason, attempts } = JSON.parse(nativeText(written)).dead_letter;
      assert.equal(`${reason} record`, result);
      if (reason === "failed") assert.equal(attempts, attempt);
    }
  });
}
