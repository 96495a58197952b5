/**
 * The worked cases and every row of the decision table, as another client sees them on the broker.
 * Contract: P1, P3, P4, P5, P10, P11, P12, P12a, P13, P14, P15, P16, P18, P20.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { settleOne } from "@bq/core/testing";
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

const ONE = { maxMessages: 1, waitMs: 30_000 } as const;
const PROPERTIES = {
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
  assert.deepEqual([nativeText(message!), message!.properties], [SAMPLE_BODY, PROPERTIES]);
  assert.ok(!("key" in message!) && !("eventTime" in message!));
});

it("the broker delays a message, and 'bq-delay' repeats the delay", async (fixture) => {
  const startMs = Date.now();
  await fixture.client().bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY), { delayMs: 1_500 });
  const [message] = await fixture.take();
  // The broker rounds the due time down to its tick.
  assert.ok(Date.now() - startMs >= 1_400);
  assert.deepEqual(message!.properties, { ...PROPERTIES, "bq-delay": "1500" });
});

it("headers become properties, and never replace a property of the contract", async (fixture) => {
  const foreign = JSON.parse('{"__proto__":"x","é":"\\"ü\\n"}');
  const headers = { ...foreign, "bq-job": "urn:other", "bq-attempts": "9", "bq-delay": "9" };
  await (await fixture.transport()).publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), headers }]);
  assert.deepEqual((await fixture.take())[0]!.properties, { ...foreign, ...PROPERTIES });
});

it("a valid 'bq-attempts' replaces the count of the body", async (fixture) => {
  const rows = [[4, "1", 1], [5, "0", 0], [0, "6", 6], [2, "x", 2], [2, " 1", 2], [2, "-1", 2], [
    2,
    "2147483648",
    2,
  ], [4, undefined, 4]] as const;
  for (const [body, property] of rows) {
    const properties = property === undefined ? {} : { "bq-attempts": property };
    await fixture.send(sampleBodyWith({ attempts: `"attempts":${body}` }), { properties });
  }
  const { bq } = fixture.client({ maxAttempts: 99, concurrency: 1 });
  const earlier: number[] = [];
  bq.handle(SAMPLE_URN, (_, { attempt }) => void earlier.push(attempt - 1));
  await bq.consume({ ...ONE, maxMessages: rows.length });
  assert.deepEqual(earlier, rows.map((row) => row[2]));
});

it("two negative acknowledgements count as two attempts, a closed consumer as none", async (fixture) => {
  // The broker forgets its counts when the last consumer leaves.
  await fixture.subscribe(
    await fixture.opened(pulsar({ url: fixture.place.url, receiverQueueSize: 0 })),
  );
  await fixture.send(SAMPLE_BODY, { properties: PROPERTIES });
  await redeliver(fixture, 2);
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 3 });
  bq.handle(SAMPLE_URN, fail);
  assert.equal((await bq.consume(ONE)).deadLettered, 1);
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
  await fixture.send(SAMPLE_BODY, { properties: { "bq-job": " " } });
  await bq.consume(ONE);
  await fixture.send(SAMPLE_BODY, { properties: { "bq-job": " urn:babel:alias:x " }, key: "k" });
  await bq.consume(ONE);
  assert.equal(seen.of("warning").filter(({ code }) => code === "routeMismatch").length, 1);
  await bq.consume(ONE);
  assert.deepEqual(routes, ["body", "alias", "alias"]);
  const [record] = await fixture.take(fixture.dead);
  assert.deepEqual([record!.properties["bq-job"], record!.key], [" urn:babel:alias:x ", "k"]);
  assert.equal(JSON.parse(nativeText(record!)).job, SAMPLE_URN);
});

/** The messages of the table: a body, and the properties beside `bq-attempts`. */
const MESSAGES = {
  ok: [SAMPLE_BODY, {}],
  failing: [SAMPLE_BODY, {}],
  unknown: [SAMPLE_BODY, {}],
  poison: ["not json \xff", {}],
  "poison with a count": ['{"x":1,"attempts":9}', { "bq-job": SAMPLE_URN }],
  gated: [SAMPLE_BODY, { "bq-schema-version": "2" }],
} as const;

type Row = readonly [
  message: keyof typeof MESSAGES,
  earlierAttempts: number,
  options: BabelQueueOptions,
  result: "handled" | "dropped" | "copy" | "raw record" | `${string} record`,
];

const ON = { deadLetter: true } as const;
const OFF = { deadLetter: false } as const;
const DELETE = { onUnknownUrn: "delete" } as const;
const RELEASE = { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 1 } as const;
const DEAD_LETTER = { onUnknownUrn: "dead_letter" } as const;

const ROWS: readonly Row[] = [
  ...[ON, OFF, DELETE].flatMap((
    options,
  ): Row[] => [["ok", 0, options, "handled"], ["failing", 0, options, "copy"]]),
  ["failing", 2, ON, "failed record"],
  ["failing", 2, { ...ON, ...DELETE }, "failed record"],
  ["failing", 2, OFF, "dropped"],
  ["failing", 0, { ...ON, maxAttempts: 1 }, "failed record"],
  ...[{}, RELEASE].flatMap((strategy): Row[] => [
    ["unknown", 0, { ...ON, ...strategy }, "copy"],
    ["unknown", 1, { ...OFF, ...strategy }, "copy"],
    ["unknown", 2, { ...ON, ...strategy }, "unknown_urn record"],
    ["unknown", 2, { ...OFF, ...strategy }, "dropped"],
  ]),
  ["unknown", 0, { ...ON, ...DELETE }, "dropped"],
  ["unknown", 0, { ...OFF, ...DELETE }, "dropped"],
  ["unknown", 0, DEAD_LETTER, "unknown_urn record"],
  ["unknown", 0, { deadLetter: { queue: null }, ...DEAD_LETTER }, "dropped"],
  ["poison", 0, ON, "poison record"],
  ["poison", 0, OFF, "copy"],
  ["poison", 1, RELEASE, "copy"],
  ["poison", 2, OFF, "dropped"],
  ["poison", 0, { ...ON, ...DELETE }, "dropped"],
  ["poison", 1, DEAD_LETTER, "poison record"],
  ["poison with a count", 0, OFF, "copy"],
  ["gated", 0, ON, "raw record"],
  ["gated", 9, DEAD_LETTER, "raw record"],
  ["gated", 0, OFF, "dropped"],
  ["gated", 0, { ...ON, ...DELETE }, "dropped"],
];

for (const [message, earlier, options, result] of ROWS) {
  it(`${message}, attempt ${earlier + 1}, ${JSON.stringify(options)}: ${result}`, async (fixture) => {
    const [body, more] = MESSAGES[message];
    const properties = {
      tenant: "7",
      ...more,
      ...(earlier > 0 && { "bq-attempts": `${earlier}` }),
    };
    await fixture.send(body, { properties, key: "k" });
    const { bq, seen } = fixture.client({ maxAttempts: 3, ...options });
    if (message !== "unknown") bq.handle(SAMPLE_URN, message === "failing" ? fail : () => {});
    const counts = await bq.consume(ONE);
    assert.deepEqual([...seen.of("writeFailed"), ...seen.of("disconnected")], []);
    await fixture.holds(fixture.queue, result === "copy" ? 1 : 0);
    await fixture.holds(fixture.dead, result.endsWith("record") ? 1 : 0);
    if (result === "handled" || result === "dropped") return assert.equal(counts[result], 1);
    const written = (await fixture.take(result === "copy" ? fixture.queue : fixture.dead))[0]!;
    const { "bq-delay": _, ...kept } = written.properties;
    assert.deepEqual([written.key, kept["tenant"], written.redeliveryCount], ["k", "7", 0]);
    if (result === "copy") {
      assert.equal(
        nativeText(written),
        body === SAMPLE_BODY ? [BODY_AFTER_ONE_ATTEMPT, BODY_AFTER_TWO_ATTEMPTS][earlier] : body,
      );
      assert.deepEqual(kept, {
        ...(body === SAMPLE_BODY && PROPERTIES),
        ...properties,
        "bq-attempts": `${earlier + 1}`,
        "bq-copy-for": `persistent://public/default/${fixture.queue}/babelqueue`,
      });
    } else if (result === "raw record") {
      assert.deepEqual([nativeText(written), kept], [body, properties]);
    } else {
      const { reason, attempts } = JSON.parse(nativeText(written)).dead_letter;
      assert.equal(`${reason} record`, result);
      if (reason === "failed") assert.equal(attempts, earlier + 1);
    }
  });
}
