/**
 * Defines the tests of the settlement rules in `docs/contract/artemis.md`, which
 * `transports/artemis/policy.ts` implements. They run on Artemis and on other AMQP 1.0 brokers.
 *
 * Each test gives one kind of message to workers with different _setups_ (options), and checks the
 * _outcome_: what is left on the queue and its dead-letter queue. `maxAttempts` is 3, so a message
 * with two earlier deliveries is on its last attempt.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { ArtemisTransport } from "@bq/artemis";
import type { BabelQueueOptions } from "@bq/core";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, type test } from "../../fixtures/harness.ts";
import { nativeText, withFixture } from "./fixture.ts";

/** The kinds of message in the table. `TITLES` describes each kind. */
export type MessageKind = "ok" | "fails" | "unknown" | "poison" | "gated";

/** Worker options, named by `onUnknownUrn`, if it is set, and by whether `deadLetter` is on. */
const SETUPS = {
  "on": { deadLetter: true },
  "off": { deadLetter: false },
  "delete, on": { deadLetter: true, onUnknownUrn: "delete" },
  "delete, off": { deadLetter: false, onUnknownUrn: "delete" },
  "release, on": { deadLetter: true, onUnknownUrn: "release" },
  "release, off": { deadLetter: false, onUnknownUrn: "release" },
  "dead_letter, off": { deadLetter: false, onUnknownUrn: "dead_letter" },
  "dead_letter, opted out": { onUnknownUrn: "dead_letter", deadLetter: { queue: null } },
} as const satisfies { readonly [setup: string]: BabelQueueOptions };

type Setup = keyof typeof SETUPS;

/**
 * What remains after a worker has consumed the message once.
 *
 * - `gone`: nothing.
 * - `back N`: the message is back on its queue, with a delivery count of N.
 * - `REASON N`: a dead letter with that reason and N attempts.
 * - `raw`: a dead letter that is the unchanged body.
 */
type Outcome =
  | "gone"
  | `back ${number}`
  | `${"failed" | "unknown_urn" | "poison"} ${number}`
  | "raw";

interface Row {
  readonly message: MessageKind;
  /** How many deliveries another client fails before the worker starts. */
  readonly earlierDeliveries: number;
  readonly outcomes: { readonly [S in Setup]?: Outcome };
}

const TITLES: Readonly<Record<MessageKind, string>> = {
  ok: "a message whose handler succeeds",
  fails: "a message whose handler throws",
  unknown: "a message with an unknown URN",
  poison: "a message that is not JSON",
  gated: "a message with an unsupported bq_schema_version",
};

const inEverySetup = (outcome: Outcome): { readonly [S in Setup]: Outcome } => ({
  "on": outcome,
  "off": outcome,
  "delete, on": outcome,
  "delete, off": outcome,
  "release, on": outcome,
  "release, off": outcome,
  "dead_letter, off": outcome,
  "dead_letter, opted out": outcome,
});

const ROWS: readonly Row[] = [
  { message: "ok", earlierDeliveries: 0, outcomes: inEverySetup("gone") },
  { message: "fails", earlierDeliveries: 0, outcomes: inEverySetup("back 1") },
  { message: "fails", earlierDeliveries: 1, outcomes: inEverySetup("back 2") },
  {
    message: "fails",
    earlierDeliveries: 2,
    outcomes: {
      ...inEverySetup("failed 3"),
      "off": "gone",
      "delete, off": "gone",
      "release, off": "gone",
      "dead_letter, opted out": "gone",
    },
  },
  {
    message: "unknown",
    earlierDeliveries: 0,
    outcomes: {
      "on": "back 1",
      "off": "back 1",
      "delete, on": "gone",
      "delete, off": "gone",
      "release, on": "back 0",
      "release, off": "back 0",
      "dead_letter, off": "unknown_urn 0",
      "dead_letter, opted out": "gone",
    },
  },
  {
    message: "unknown",
    earlierDeliveries: 2,
    outcomes: {
      "on": "unknown_urn 3",
      "off": "gone",
      "delete, on": "gone",
      "release, on": "back 2",
      "release, off": "back 2",
      "dead_letter, off": "unknown_urn 2",
      "dead_letter, opted out": "gone",
    },
  },
  {
    message: "poison",
    earlierDeliveries: 0,
    outcomes: {
      ...inEverySetup("gone"),
      "on": "poison 0",
      "release, on": "poison 0",
      "dead_letter, off": "poison 0",
    },
  },
  {
    message: "poison",
    earlierDeliveries: 2,
    outcomes: { "on": "poison 2", "off": "gone", "delete, on": "gone" },
  },
  {
    message: "gated",
    earlierDeliveries: 0,
    outcomes: {
      ...inEverySetup("gone"),
      "on": "raw",
      "release, on": "raw",
      "dead_letter, off": "raw",
    },
  },
  {
    message: "gated",
    earlierDeliveries: 2,
    outcomes: { "on": "raw", "off": "gone", "delete, on": "gone" },
  },
];

const UNKNOWN_URN_BODY = SAMPLE_BODY.replace(SAMPLE_URN, "urn:babel:unknown");

/** Returns the AMQP message to send for a kind of message. */
export function messageOfKind(
  message: MessageKind,
): { body: string; application_properties?: { [n: string]: string } } {
  switch (message) {
    case "unknown":
      return { body: UNKNOWN_URN_BODY };
    case "poison":
      return { body: "not json" };
    case "gated":
      return { body: "not json", application_properties: { bq_schema_version: "2" } };
    default:
      return { body: SAMPLE_BODY };
  }
}

/** The broker on which the table is tested. */
export interface TableBroker {
  /** The broker's name in test titles. */
  readonly name: string;
  /** Returns the broker's URL. */
  url(): string;
  /** True if a message keeps its delivery count after the link on which it failed is closed. */
  readonly keepsCount: boolean;
  /** Counts all the messages on a queue. */
  count(transport: ArtemisTransport, queue: string): Promise<number>;
}

/** Registers a test for each row. */
export function testDecisionTable(register: typeof test, broker: TableBroker): void {
  const rows = ROWS.filter((row) => broker.keepsCount || row.earlierDeliveries === 0);
  for (const { message, earlierDeliveries, outcomes } of rows) {
    const situation = `delivery ${earlierDeliveries + 1} of ${TITLES[message]}`;
    register(
      `${broker.name}: ${situation} is settled as the decision table specifies`,
      async () => {
        const setups = Object.keys(outcomes) as Setup[];
        const expected = setups.map((setup) =>
          [setup, outcomeSeenByPeer(broker, outcomes[setup]!)] as const
        );
        const actual = await Promise.all(expected.map(async ([setup, outcome]) => {
          const found = await consumeAndReadOutcome(
            broker,
            message,
            earlierDeliveries,
            setup,
            outcome,
          );
          return [setup, found];
        }));
        assert.deepEqual(Object.fromEntries(actual), Object.fromEntries(expected));
      },
    );
  }
}

/** Adjusts an outcome for a broker that forgets delivery counts when the worker's link closes. */
function outcomeSeenByPeer({ keepsCount }: TableBroker, outcome: Outcome): Outcome {
  return keepsCount || !outcome.startsWith("back") ? outcome : "back 0";
}

/**
 * Lets a worker consume the message once, and returns the outcome. It first waits until both queues
 * have the sizes that `expected` implies, and fails if they never do.
 */
async function consumeAndReadOutcome(
  broker: TableBroker,
  message: MessageKind,
  earlierDeliveries: number,
  setup: Setup,
  expected: Outcome,
): Promise<Outcome> {
  let outcome: Outcome = "gone";
  await withFixture(broker.url(), async (fixture) => {
    const { body, ...rest } = messageOfKind(message);
    await fixture.peer.send(fixture.queue, { body, ...rest });
    for (let times = 0; times < earlierDeliveries; times++) {
      await fixture.peer.receive(fixture.queue, 1, "fail");
    }
    const { bq } = fixture.client({ maxAttempts: 3, ...SETUPS[setup] });
    bq.handle(SAMPLE_URN, () => {
      if (message === "fails") throw new Error("fails");
    });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    await bq.close();

    const transport = await fixture.transport();
    const isRequeued = expected.startsWith("back");
    const isDeadLettered = !isRequeued && expected !== "gone";
    // The broker's counts lag a moment behind a settlement.
    await eventually(async () => {
      const counts = {
        queued: await broker.count(transport, fixture.queue),
        deadLetters: await broker.count(transport, fixture.dead),
      };
      assert.deepEqual(
        counts,
        { queued: isRequeued ? 1 : 0, deadLetters: isDeadLettered ? 1 : 0 },
        `setup '${setup}' should give '${expected}', but left ${JSON.stringify(counts)}`,
      );
    });
    if (isRequeued) {
      const [native = {}] = await fixture.peer.receive(fixture.queue);
      assert.equal(nativeText(native), body, `setup '${setup}' requeued ${nativeText(native)}`);
      outcome = `back ${native.delivery_count ?? 0}`;
    } else if (isDeadLettered) {
      const [native = {}] = await fixture.peer.receive(fixture.dead);
      const record = nativeText(native);
      if (record === body) {
        outcome = "raw";
        return;
      }
      const { reason, attempts } = JSON.parse(record).dead_letter;
      outcome = `${reason as "failed"} ${attempts as number}`;
    }
  });
  return outcome;
}
