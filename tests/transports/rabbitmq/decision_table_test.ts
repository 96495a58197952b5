/**
 * Tests `transports/rabbitmq/` against every row of the contract's _decision table_, which says how
 * a message is settled for each handler outcome and set of options.
 *
 * To retry or release a message, the worker publishes a _copy_ and acknowledges the original. The
 * last tests check what happens if the broker refuses a copy or a dead letter.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, RetryAfterError } from "@bq/core";
import { delayQueueOf } from "../../../transports/rabbitmq/publishing/delays.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";
import type { Admin } from "./admin.ts";
import { bodyOf, type Fixture, headersOf, ONE_MESSAGE, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

/** The only message that a queue holds after the delivery, or null if the queue is empty. */
type Remaining = null | {
  readonly attempts: number;
  readonly reason?: string;
  readonly body?: string;
};

const MESSAGE_LABELS = {
  ok: "a message whose handler succeeds",
  fails: "a message whose handler throws",
  unknown: "a message with an unknown URN",
  poison: "a poison message",
} as const;

interface Row {
  readonly message: keyof typeof MESSAGE_LABELS;
  readonly options: BabelQueueOptions;
  /** Attempts that the message has already used, out of 3. @default {0} */
  readonly usedAttempts?: number;
  readonly queue: Remaining;
  readonly deadLetterQueue: Remaining;
  /** The event that the worker emits exactly once. */
  readonly event: "handled" | "retried" | "deadLettered" | "dropped" | "released";
}

const DEAD_LETTER_ON = { deadLetter: true } as const;
const DEAD_LETTER_OFF = { deadLetter: false } as const;
const DEAD_LETTER_ON_DELETE_UNKNOWN = { deadLetter: true, onUnknownUrn: "delete" } as const;

const ROWS: readonly Row[] = [
  { message: "ok", options: DEAD_LETTER_ON, queue: null, deadLetterQueue: null, event: "handled" },
  { message: "ok", options: DEAD_LETTER_OFF, queue: null, deadLetterQueue: null, event: "handled" },
  {
    message: "ok",
    options: DEAD_LETTER_ON_DELETE_UNKNOWN,
    queue: null,
    deadLetterQueue: null,
    event: "handled",
  },
  {
    message: "fails",
    options: DEAD_LETTER_ON,
    queue: { attempts: 1 },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "fails",
    options: DEAD_LETTER_OFF,
    queue: { attempts: 1 },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "fails",
    options: DEAD_LETTER_ON_DELETE_UNKNOWN,
    queue: { attempts: 1 },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "fails",
    usedAttempts: 2,
    options: DEAD_LETTER_ON,
    queue: null,
    deadLetterQueue: { attempts: 3, reason: "failed" },
    event: "deadLettered",
  },
  {
    message: "fails",
    usedAttempts: 2,
    options: DEAD_LETTER_OFF,
    queue: null,
    deadLetterQueue: null,
    event: "dropped",
  },
  {
    message: "fails",
    usedAttempts: 2,
    options: DEAD_LETTER_ON_DELETE_UNKNOWN,
    queue: null,
    deadLetterQueue: { attempts: 3, reason: "failed" },
    event: "deadLettered",
  },
  {
    message: "unknown",
    options: DEAD_LETTER_ON,
    queue: { attempts: 1 },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "unknown",
    options: DEAD_LETTER_OFF,
    queue: { attempts: 1 },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "unknown",
    usedAttempts: 2,
    options: DEAD_LETTER_ON,
    queue: null,
    deadLetterQueue: { attempts: 3, reason: "unknown_urn" },
    event: "deadLettered",
  },
  {
    message: "unknown",
    usedAttempts: 2,
    options: DEAD_LETTER_OFF,
    queue: null,
    deadLetterQueue: null,
    event: "dropped",
  },
  {
    message: "unknown",
    options: { onUnknownUrn: "delete" },
    queue: null,
    deadLetterQueue: null,
    event: "dropped",
  },
  {
    message: "unknown",
    options: { onUnknownUrn: "release" },
    queue: { attempts: 0, body: SAMPLE_BODY },
    deadLetterQueue: null,
    event: "released",
  },
  {
    message: "unknown",
    options: { onUnknownUrn: "dead_letter" },
    queue: null,
    deadLetterQueue: { attempts: 0, reason: "unknown_urn" },
    event: "deadLettered",
  },
  {
    message: "unknown",
    options: { onUnknownUrn: "dead_letter", deadLetter: { queue: null } },
    queue: null,
    deadLetterQueue: null,
    event: "dropped",
  },
  {
    message: "poison",
    options: DEAD_LETTER_ON,
    queue: null,
    deadLetterQueue: { attempts: 0, reason: "poison" },
    event: "deadLettered",
  },
  {
    message: "poison",
    options: DEAD_LETTER_OFF,
    queue: { attempts: 1, body: "not json" },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "poison",
    options: { deadLetter: false, onUnknownUrn: "release" },
    queue: { attempts: 1, body: "not json" },
    deadLetterQueue: null,
    event: "retried",
  },
  {
    message: "poison",
    usedAttempts: 2,
    options: DEAD_LETTER_OFF,
    queue: null,
    deadLetterQueue: null,
    event: "dropped",
  },
  {
    message: "poison",
    options: DEAD_LETTER_ON_DELETE_UNKNOWN,
    queue: null,
    deadLetterQueue: null,
    event: "dropped",
  },
];

/** Asserts what remains in a queue, and removes it. A missing queue counts as empty. */
async function assertQueueHolds(admin: Admin, queue: string, expected: Remaining): Promise<void> {
  const count = await admin.count(queue) ?? 0;
  assert.equal(count, expected === null ? 0 : 1, `'${queue}' holds ${count} messages`);
  if (expected === null) return;
  const message = await admin.take(queue);
  const body = bodyOf(message);
  if (expected.body !== undefined) assert.equal(body, expected.body);
  // The header counts the attempts of an unreadable body. Otherwise it mirrors the body's count.
  assert.equal(headersOf(message)["x-attempts"], expected.attempts);
  // A retried poison message stays unreadable, but every dead letter must be JSON.
  if (expected.body === "not json") return;
  const { attempts, dead_letter } = JSON.parse(body);
  assert.equal(dead_letter?.reason, expected.reason);
  assert.equal(dead_letter?.attempts ?? attempts, expected.attempts);
}

for (const row of ROWS) {
  const { message, options, usedAttempts = 0, event } = row;
  const situation = `on delivery ${usedAttempts + 1} of 3 with ${JSON.stringify(options)}`;
  // Contract: Q8, Q10, Q17.
  test(
    `${MESSAGE_LABELS[message]} emits '${event}' ${situation}`,
    () =>
      withFixture(broker(), async ({ client, admin, queue }) => {
        const { bq, seen } = client({ maxAttempts: 3, ...options });
        if (message !== "unknown") {
          bq.handle(SAMPLE_URN, () => {
            if (message === "fails") throw new Error("boom");
          });
        }
        const headers = { "x-attempts": usedAttempts };
        const body = message === "poison"
          ? "not json"
          : SAMPLE_BODY.replace('"attempts":0', `"attempts":${usedAttempts}`);
        await admin.declare(queue);
        await admin.put(queue, body, { headers });
        await bq.consume(ONE_MESSAGE);
        await bq.close();
        assert.equal(seen.of(event).length, 1, seen.events.map(({ type }) => type).join(" "));
        await assertQueueHolds(admin, queue, row.queue);
        await assertQueueHolds(admin, `${queue}.dlq`, row.deadLetterQueue);
      }),
    { ignore },
  );
}

/** Returns the arguments of a queue that refuses publishes once it holds this many messages. */
const limitedTo = (messages: number): Record<string, unknown> => ({
  "x-max-length": messages,
  "x-overflow": "reject-publish",
});

/**
 * Lets a worker process one message whose copy the broker will refuse. Asserts that the worker
 * emits `writeFailed`, and that the original is back on the queue unchanged.
 */
async function assertRefusedCopyKeepsOriginal(
  { client, admin, queue }: Fixture,
  body: string,
  options: BabelQueueOptions,
  handler?: () => void | Promise<void>,
): Promise<void> {
  const { bq, seen } = client(options);
  if (handler !== undefined) bq.handle(SAMPLE_URN, handler);
  const headers = { "x-attempts": 0, tenant: "7" };
  await admin.put(queue, body, { headers });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const reported = seen.of("writeFailed").map(({ error }) => error.message);
  assert.equal(reported.length, 1, seen.events.map(({ type }) => type).join(" "));
  assert.match(reported[0]!, /the broker rejected the message/);
  for (const event of ["retried", "released", "dropped", "deadLettered", "expired"] as const) {
    assert.equal(seen.of(event).length, 0, `the worker emitted '${event}'`);
  }
  const original = await admin.take(queue);
  assert.equal(bodyOf(original), body);
  assert.deepEqual(headersOf(original), headers);
}

// Contract: Q8, Q9.
test(
  "if a full queue refuses a retry's copy, the original stays and the worker emits writeFailed",
  () =>
    withFixture(broker(), async (fixture) => {
      const { admin, queue } = fixture;
      await admin.declare(queue, limitedTo(1));
      await assertRefusedCopyKeepsOriginal(fixture, SAMPLE_BODY, { maxAttempts: 3 }, async () => {
        await admin.put(queue, "what fills it");
        throw new Error("boom");
      });
      assert.equal(bodyOf(await admin.take(queue)), "what fills it");
      assert.equal(await admin.count(queue), 0);
    }),
  { ignore },
);

const DELAY_MS = 1_000;

interface DelayedCopyCase {
  readonly what: string;
  readonly body: string;
  readonly options: BabelQueueOptions;
  readonly handler?: () => void;
}

const DELAYED_COPIES: readonly DelayedCopyCase[] = [
  {
    what: "a retry",
    body: SAMPLE_BODY,
    options: { maxAttempts: 3 },
    handler: () => {
      throw new RetryAfterError(DELAY_MS);
    },
  },
  {
    what: "a release",
    body: SAMPLE_BODY,
    options: { onUnknownUrn: "release", unknownUrnReleaseDelayMs: DELAY_MS },
  },
  {
    what: "a poison message's retry",
    body: "not json",
    options: { deadLetter: false, retry: { baseMs: DELAY_MS } },
  },
];

for (const { what, body, options, handler } of DELAYED_COPIES) {
  test(
    `if a delay queue refuses the copy for ${what}, the original stays on its queue`,
    () =>
      withFixture(broker(), async (fixture) => {
        const { admin, queue } = fixture;
        await admin.declare(queue);
        await admin.declare(delayQueueOf(queue, DELAY_MS), limitedTo(0));
        await assertRefusedCopyKeepsOriginal(fixture, body, options, handler);
        assert.equal(await admin.count(queue), 0);
        assert.equal(await admin.count(delayQueueOf(queue, DELAY_MS)), 0);
      }),
    { ignore },
  );
}

// Contract: Q12.
test(
  "a refused dead-letter write is reported and retried, without running the handler again",
  () =>
    withFixture(broker(), async ({ client, admin, queue }) => {
      const { bq, seen } = client({ deadLetter: true, maxAttempts: 1 });
      let runs = 0;
      bq.handle(SAMPLE_URN, () => {
        runs++;
        throw new Error("boom");
      });
      await admin.declare(`${queue}.dlq`, limitedTo(0));
      await bq.publishRaw(queue, bytes(SAMPLE_BODY));
      const stop = new AbortController();
      const run = bq.run({ signal: stop.signal });
      await seen.waitFor(() => seen.of("writeFailed").length >= 2);
      // The worker keeps the message unacknowledged, so it does not count as ready.
      assert.equal(await admin.count(queue), 0);
      assert.match(seen.of("writeFailed")[0]!.error.message, /rejected/);
      assert.equal(seen.of("deadLettered").length, 0);

      // Once the full dead-letter queue is deleted, the worker declares one without a limit.
      await admin.delete(`${queue}.dlq`);
      await seen.waitFor("deadLettered");
      stop.abort();
      await run;
      assert.equal(runs, 1);
      assert.equal(seen.of("returned").length, 0);
      assert.equal(await admin.count(`${queue}.dlq`), 1);
      assert.equal(await admin.count(queue), 0);
    }),
  { ignore },
);
