/**
 * Tests which suspects run together (`runtime/isolation/isolation.ts`).
 *
 * A _suspect_ is a message that may have crashed a worker. Once it has run alone, any crash counts
 * against it until it is settled, so it must not join a group.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { ClientIsolation } from "../../../runtime/isolation/client_isolation.ts";
import { Isolation } from "../../../runtime/isolation/isolation.ts";
import type { Candidate } from "../../../runtime/isolation/urgency.ts";
import { test } from "../../fixtures/harness.ts";

function readySuspect(messageId: string): Candidate & { state: string } {
  return {
    message: { messageId },
    delivery: { crashes: 1 } as Candidate["delivery"],
    placement: { suspect: "suspect" },
    state: "ready",
    arrival: 0,
    wait: undefined,
    isAtWork: false,
    startedAtMs: 0,
  };
}

test("a suspect that has run alone runs alone again, while the others form a group", () => {
  const nowMs = 0;
  const isolation = new Isolation<Candidate>({
    running: () => [],
    mayCopy: () => false,
    isRequeueHarmless: true,
    canHandOverSuspects: false,
    crashUsesAttempt: false,
    isLongLivedProcess: false,
    warnOfSharedProcess: () => {},
    wake: () => {},
  }, new ClientIsolation(nowMs));
  const takeNextGroup = (): string[] => {
    isolation.advance(nowMs, { isBusy: false, isGateBlocking: false, isAboutToEnd: false });
    return isolation.take(nowMs).map(({ message }) => message.messageId);
  };
  const first = readySuspect("first");
  for (const suspect of [first, readySuspect("second"), readySuspect("third")]) {
    isolation.add(suspect, nowMs);
  }
  assert.deepEqual(takeNextGroup(), ["first"]);

  // It must run again. The worker has survived one run, which would allow a group of two.
  isolation.add(first, nowMs);
  assert.deepEqual(takeNextGroup(), ["first"]);

  first.state = "settled";
  assert.deepEqual(takeNextGroup(), ["second", "third"]);
});
