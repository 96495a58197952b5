/**
 * Tests how a worker settles each kind of message under each dead-letter option
 * (`transports/azure-service-bus/policy.ts`). Contract: A13–A17, A20.
 *
 * A worker with `maxAttempts: 3` settles one delivery from the simulated service. The test then
 * describes what remains of the message:
 *
 * - `abandoned: N`: it is back in the queue, with delivery count N.
 * - `native: REASON`: it is in the service's built-in dead-letter sub-queue.
 * - `record: REASON N`: the dead-letter queue has a dead letter that records N attempts.
 * - `raw: V`: the dead-letter queue has the unchanged body, with schema version V.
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

type MessageKind = keyof typeof BODIES;

const LABELS: Record<MessageKind, string> = {
  ok: "a message whose handler succeeds",
  fails: "a message whose handler fails",
  unknown: "a message with an unknown URN",
  poison: "a poison message",
  gated: "a message with an unsupported schema version",
};

const DLQ_ON = { deadLetter: true };
const DLQ_OFF = { deadLetter: false };
const DELETE_UNKNOWN = { deadLetter: true, onUnknownUrn: "delete" } as const;
const EXHAUSTED = "native: max attempts exhausted";
const NOTHING = "";

interface Row {
  readonly kind: MessageKind;
  readonly earlierDeliveries: number;
  /** Summarizes the cases, for the title. */
  readonly result: string;
  readonly cases: readonly { options: BabelQueueOptions; remains: string }[];
}

const ROWS: readonly Row[] = [
  {
    kind: "ok",
    earlierDeliveries: 0,
    result: "is removed",
    cases: [
      { options: DLQ_ON, remains: NOTHING },
      { options: DLQ_OFF, remains: NOTHING },
      { options: DELETE_UNKNOWN, remains: NOTHING },
    ],
  },
  {
    kind: "fails",
    earlierDeliveries: 1,
    result: "is abandoned",
    cases: [
      { options: DLQ_ON, remains: "abandoned: 2" },
      { options: DLQ_OFF, remains: "abandoned: 2" },
      { options: DELETE_UNKNOWN, remains: "abandoned: 2" },
    ],
  },
  {
    kind: "fails",
    earlierDeliveries: 2,
    result: "is dead-lettered",
    cases: [
      { options: DLQ_ON, remains: "record: failed 3" },
      { options: DLQ_OFF, remains: EXHAUSTED },
      { options: DELETE_UNKNOWN, remains: "record: failed 3" },
    ],
  },
  {
    kind: "unknown",
    earlierDeliveries: 0,
    result: "is abandoned, unless onUnknownUrn deletes it",
    cases: [
      { options: DLQ_ON, remains: "abandoned: 1" },
      { options: DLQ_OFF, remains: "abandoned: 1" },
      { options: DELETE_UNKNOWN, remains: NOTHING },
    ],
  },
  {
    kind: "unknown",
    earlierDeliveries: 2,
    result: "leaves the queue, unless onUnknownUrn releases it",
    cases: [
      { options: DLQ_ON, remains: "record: unknown_urn 3" },
      { options: DLQ_OFF, remains: EXHAUSTED },
      { options: { ...DLQ_ON, onUnknownUrn: "release" }, remains: "abandoned: 3" },
      { options: { ...DLQ_OFF, onUnknownUrn: "release" }, remains: "abandoned: 3" },
      { options: { ...DLQ_ON, onUnknownUrn: "dead_letter" }, remains: "record: unknown_urn 2" },
      { options: { deadLetter: { queue: null }, onUnknownUrn: "dead_letter" }, remains: NOTHING },
    ],
  },
  {
    kind: "poison",
    earlierDeliveries: 0,
    result: "is dead-lettered, unless onUnknownUrn deletes it",
    cases: [
      { options: DLQ_ON, remains: "record: poison 0" },
      { options: DLQ_OFF, remains: "native: poison" },
      { options: DELETE_UNKNOWN, remains: NOTHING },
    ],
  },
  {
    kind: "gated",
    earlierDeliveries: 0,
    result: "is dead-lettered unchanged, unless onUnknownUrn deletes it",
    cases: [
      { options: DLQ_ON, remains: "raw: 2" },
      { options: DLQ_OFF, remains: "native: unsupported schema version" },
      { options: DELETE_UNKNOWN, remains: NOTHING },
    ],
  },
];

/**
 * Lets a worker settle one delivery, and describes what remains of the message. Also asserts that a
 * message in the queue or the sub-queue is unchanged and unlocked.
 */
async function settleAndDescribe(
  fixture: Fixture,
  kind: MessageKind,
  earlierDeliveries: number,
  options: BabelQueueOptions,
): Promise<string> {
  const application_properties = { "bq-schema-version": kind === "gated" ? 2 : 1 };
  await fixture.store(BODIES[kind], { application_properties }, earlierDeliveries);
  const { bq } = fixture.client({ maxAttempts: 3, ...options });
  // The handler throws for every kind but "ok".
  bq.handle(SAMPLE_URN, () => assert.equal(kind, "ok"));
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });

  const waiting = await fixture.messages();
  const native = await fixture.messages(fixture.subQueue);
  for (const { body, locked } of [...waiting, ...native]) {
    assert.deepEqual({ body, locked }, { body: BODIES[kind], locked: false });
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

for (const { kind, earlierDeliveries, result, cases } of ROWS) {
  test(`on delivery ${earlierDeliveries + 1} of 3, ${LABELS[kind]} ${result}`, async ({ url }) => {
    for (const { options, remains } of cases) {
      await withFixture(url, async (fixture) => {
        const actual = await settleAndDescribe(fixture, kind, earlierDeliveries, options);
        assert.equal(
          actual,
          remains,
          `with ${JSON.stringify(options)}, expected '${remains}' but found '${actual}'`,
        );
      });
    }
  });
}

for (const kind of ["fails", "poison", "gated"] as const) {
  test(`on delivery 3 of 3, ${LABELS[kind]} is abandoned when the dead-letter queue is missing`, async (fixture) => {
    assert.equal(
      await settleAndDescribe(fixture, kind, 2, { deadLetter: "missing" }),
      "abandoned: 3",
    );
  });
}
