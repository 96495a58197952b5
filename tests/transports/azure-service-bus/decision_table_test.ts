/**
 * Every row of the decision table of Service Bus, on the peer. Contract: A13–A17, A20.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { type Fixture, peerTests, withFixture } from "./fixture.ts";

const test = peerTests();

const BODIES = {
  ok: SAMPLE_BODY,
  fails: SAMPLE_BODY,
  unknown: SAMPLE_BODY.replace(SAMPLE_URN, "urn:babel:unknown"),
  poison: "not json",
  gated: "{ }",
};

const ON = { deadLetter: true };
const OFF = { deadLetter: false };
const DELETE = { deadLetter: true, onUnknownUrn: "delete" } as const;
const EXHAUSTED = "native: max attempts exhausted";

/** A message, its earlier deliveries, and what remains of it under some options. */
const ROWS: readonly [keyof typeof BODIES, number, ...[BabelQueueOptions, string][]][] = [
  ["ok", 0, [ON, ""], [OFF, ""], [DELETE, ""]],
  ["fails", 1, [ON, "abandoned: 2"], [OFF, "abandoned: 2"], [DELETE, "abandoned: 2"]],
  ["fails", 2, [ON, "record: failed 3"], [OFF, EXHAUSTED], [DELETE, "record: failed 3"]],
  ["unknown", 0, [ON, "abandoned: 1"], [OFF, "abandoned: 1"], [DELETE, ""]],
  [
    "unknown",
    2,
    [ON, "record: unknown_urn 3"],
    [OFF, EXHAUSTED],
    [{ ...ON, onUnknownUrn: "release" }, "abandoned: 3"],
    [{ ...OFF, onUnknownUrn: "release" }, "abandoned: 3"],
    [{ ...ON, onUnknownUrn: "dead_letter" }, "record: unknown_urn 2"],
    [{ deadLetter: { queue: null }, onUnknownUrn: "dead_letter" }, ""],
  ],
  ["poison", 0, [ON, "record: poison 0"], [OFF, "native: poison"], [DELETE, ""]],
  ["gated", 0, [ON, "raw: 2"], [OFF, "native: unsupported schema version"], [DELETE, ""]],
];

/** Lets a worker settle one delivery, and describes all that remains. */
async function settle(
  fixture: Fixture,
  kind: keyof typeof BODIES,
  earlier: number,
  options: BabelQueueOptions,
): Promise<string> {
  const application_properties = { "bq-schema-version": kind === "gated" ? 2 : 1 };
  await fixture.store(BODIES[kind], { application_properties }, earlier);
  const { bq } = fixture.client({ maxAttempts: 3, ...options });
  bq.handle(SAMPLE_URN, () => assert.equal(kind, "ok"));
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const [waiting, native] = [await fixture.messages(), await fixture.messages(fixture.subQueue)];
  for (const { body, locked } of [...waiting, ...native]) {
    assert.deepEqual([body, locked], [BODIES[kind], false]);
  }
  return [
    ...waiting.map(({ count }) => `abandoned: ${count}`),
    ...native.map(({ properties }) => `native: ${properties["DeadLetterReason"]}`),
    ...(await fixture.messages(fixture.dead)).map(({ body, properties }) => {
      if (body === BODIES[kind]) return `raw: ${properties["bq-schema-version"]}`;
      const { reason, attempts } = JSON.parse(body).dead_letter;
      return `record: ${reason} ${attempts}`;
    }),
  ].join();
}

for (const [kind, earlier, ...cells] of ROWS) {
  test(`decision table: ${kind} after ${earlier} deliveries`, async ({ url }) => {
    for (const [options, expected] of cells) {
      await withFixture(url, async (fixture) => {
        assert.equal(
          await settle(fixture, kind, earlier, options),
          expected,
          JSON.stringify(options),
        );
      });
    }
  });
}

for (const kind of ["fails", "poison", "gated"] as const) {
  test(`decision table: ${kind} is abandoned when the dead-letter queue is missing`, async (fixture) => {
    assert.equal(await settle(fixture, kind, 2, { deadLetter: "missing" }), "abandoned: 3");
  });
}
