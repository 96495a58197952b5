/**
 * Tests where a message goes if the broker refuses a write as too large
 * (`runtime/settle/too_large.ts`).
 *
 * A _copy_ is the message that is published for a retry or a deferral. A _record_ is a dead letter:
 * the body plus the cause of the failure. Both can be larger than the original body.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, DeferError } from "@bq/core";
import { type Settlement, SettleWriteError } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, DEFAULT_BODY, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { type ScriptedOptions, ScriptedTransport } from "../scripted.ts";

interface Setup extends BabelQueueOptions, Pick<ScriptedOptions, "policy"> {
  readonly body?: string;
  /** The error that the handler throws. */
  readonly thrown?: Error;
  /** True if a write is too large. By default, only a dead letter of the unchanged body fits. */
  refuses?(settlement: Settlement): boolean;
}

/** Consumes one failing message from a broker that refuses writes as too large. */
async function consumeOne(
  { body = DEFAULT_BODY, thrown, policy = {}, refuses, ...options }: Setup,
) {
  refuses ??= (settlement) => settlement.kind !== "deadLetter" || text(settlement.record) !== body;
  const transport = new ScriptedTransport({
    settle: (_, settlement) =>
      ["retry", "release", "deadLetter"].includes(settlement.kind) && refuses(settlement)
        ? Promise.reject(new SettleWriteError("Cannot write: limit 10 bytes", { tooLarge: true }))
        : undefined,
  }, { policy });
  let result;
  await withClient({ transport, ...options }, async ({ bq, clock, seen }) => {
    await bq.connect();
    bq.handle(URN, () => {
      throw thrown ?? new Error("boom");
    });
    transport.put("shop", body);
    // The worker has stopped receiving when the write fails.
    const counts = await advanceUntilSettled(bq.consume({ maxMessages: 1 }), clock);
    result = {
      settlements: transport.settlements,
      deadLettered: counts.deadLettered,
      deadLetterEvents: seen.of("deadLettered").map(({ reason, deadLetterQueue }) => ({
        reason,
        deadLetterQueue,
      })),
      warnings: seen.of("warning").filter(({ code }) => code === "tooLarge").map((w) => w.message),
      failedWrites: seen.of("writeFailed").length,
    };
  });
  return result;
}

const MOVED_WARNING =
  "Cannot write: limit 10 bytes; the original message goes unchanged to 'shop.dlq'";
const STAYS_WARNING =
  "Cannot write: limit 10 bytes; the message stays on its queue until the size limit is raised";

const OVERSIZED_WRITES = [
  {
    what: "a record",
    setup: { deadLetter: true, maxAttempts: 1 },
    refusedKind: "deadLetter",
    reason: "failed",
  },
  {
    what: "a poison record",
    setup: { deadLetter: true, body: "not json" },
    refusedKind: "deadLetter",
    reason: "poison",
  },
  {
    what: "a retry copy",
    setup: { deadLetter: true },
    refusedKind: "retry",
    reason: "failed",
  },
  {
    what: "a retry copy (with dead-lettering off)",
    setup: { deadLetter: false },
    refusedKind: "retry",
    reason: "failed",
  },
  {
    what: "a deferred message's copy",
    setup: { deadLetter: true, thrown: new DeferError(0) },
    refusedKind: "release",
    reason: "failed",
  },
];

for (const { what, setup, refusedKind, reason } of OVERSIZED_WRITES) {
  test(`if ${what} is too large, the unchanged body goes to the dead-letter queue`, async () => {
    assert.deepEqual(await consumeOne(setup), {
      settlements: [refusedKind, "deadLetter"],
      deadLettered: 1,
      deadLetterEvents: [{ reason, deadLetterQueue: "shop.dlq" }],
      warnings: [MOVED_WARNING],
      failedWrites: 0,
    });
  });
}

test("if the dead-letter queue also refuses the unchanged body, the message is requeued", async () => {
  assert.deepEqual(await consumeOne({ deadLetter: true, maxAttempts: 1, refuses: () => true }), {
    settlements: ["deadLetter", "deadLetter", "return"],
    deadLettered: 0,
    deadLetterEvents: [],
    warnings: [MOVED_WARNING, STAYS_WARNING],
    failedWrites: 1,
  });
});

test("with deadLetter.queue set to null, a message whose copy is too large is requeued", async () => {
  assert.deepEqual(await consumeOne({ deadLetter: { queue: null } }), {
    settlements: ["retry", "return"],
    deadLettered: 0,
    deadLetterEvents: [],
    warnings: [STAYS_WARNING],
    failedWrites: 1,
  });
});

test("if the unchanged body is refused too, a broker with its own dead-letter queue takes the message", async () => {
  const policy = { exhaustedOff: "native" } as const;
  assert.deepEqual(
    await consumeOne({ deadLetter: true, maxAttempts: 1, policy, refuses: () => true }),
    {
      settlements: ["deadLetter", "deadLetter", "deadLetterNatively"],
      deadLettered: 1,
      deadLetterEvents: [{ reason: "native", deadLetterQueue: "" }],
      warnings: [
        MOVED_WARNING,
        "Cannot write: limit 10 bytes; the message goes to the broker's own dead-letter queue",
      ],
      failedWrites: 0,
    },
  );
});
