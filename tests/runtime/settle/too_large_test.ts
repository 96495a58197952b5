/**
 * A message whose retry copy or record is larger than the broker allows ends in a defined place.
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
  readonly thrown?: Error;
  /** Refuses a write; by default every one but a record that is the unchanged body. */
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
      kinds: transport.settlements,
      deadLettered: counts.deadLettered,
      places: seen.of("deadLettered").map((
        { reason, deadLetterQueue },
      ) => [reason, deadLetterQueue]),
      warnings: seen.of("warning").filter(({ code }) => code === "tooLarge").map((w) => w.message),
      failedWrites: seen.of("writeFailed").length,
    };
  });
  return result;
}

const UNCHANGED = "Cannot write: limit 10 bytes; the original message goes unchanged to 'shop.dlq'";
const STAYS =
  "Cannot write: limit 10 bytes; the message stays on its queue until the size limit is raised";

const MOVED: readonly [string, Setup, first: string, reason: string][] = [
  ["a record", { deadLetter: true, maxAttempts: 1 }, "deadLetter", "failed"],
  ["a poison record", { deadLetter: true, body: "not json" }, "deadLetter", "poison"],
  ["a retry copy", { deadLetter: true }, "retry", "failed"],
  ["a retry copy, with dead-lettering off,", { deadLetter: false }, "retry", "failed"],
  ["a released copy", { deadLetter: true, thrown: new DeferError(0) }, "release", "failed"],
];

for (const [what, setup, first, reason] of MOVED) {
  test(`${what} that is too large leaves the unchanged bytes in the dead-letter queue`, async () => {
    assert.deepEqual(await consumeOne(setup), {
      kinds: [first, "deadLetter"],
      deadLettered: 1,
      places: [[reason, "shop.dlq"]],
      warnings: [UNCHANGED],
      failedWrites: 0,
    });
  });
}

test("bytes that the dead-letter queue refuses too stay on their queue", async () => {
  assert.deepEqual(await consumeOne({ deadLetter: true, maxAttempts: 1, refuses: () => true }), {
    kinds: ["deadLetter", "deadLetter", "return"],
    deadLettered: 0,
    places: [],
    warnings: [UNCHANGED, STAYS],
    failedWrites: 1,
  });
});

test("a queue that has opted out of dead letters keeps the message", async () => {
  assert.deepEqual(await consumeOne({ deadLetter: { queue: null } }), {
    kinds: ["retry", "return"],
    deadLettered: 0,
    places: [],
    warnings: [STAYS],
    failedWrites: 1,
  });
});

test("a broker's own dead-letter place takes the bytes that no queue takes", async () => {
  const policy = { exhaustedOff: "native" } as const;
  assert.deepEqual(
    await consumeOne({ deadLetter: true, maxAttempts: 1, policy, refuses: () => true }),
    {
      kinds: ["deadLetter", "deadLetter", "deadLetterNatively"],
      deadLettered: 1,
      places: [["native", ""]],
      warnings: [
        UNCHANGED,
        "Cannot write: limit 10 bytes; the message goes to the broker's own dead-letter queue",
      ],
      failedWrites: 0,
    },
  );
});
