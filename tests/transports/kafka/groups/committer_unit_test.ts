/**
 * Tests which commit a `flush` waits for (`transports/kafka/groups/committer.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Committer } from "../../../../transports/kafka/groups/committer.ts";
import type { Membership } from "../../../../transports/kafka/groups/membership.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";

test("flush() waits for a failing note-only commit until its third attempt is abandoned", async () => {
  const clock = fakeClock();
  const steps: string[] = [];
  const noteOnlyCommit = {
    commit: { topic: "shop", partition: 0, offset: 0n },
    advances: false,
    sent: () => steps.push("sent"),
    abandoned: () => steps.push("abandoned"),
  };
  const membership = {
    ended: new AbortController().signal,
    buffer: { dueCommits: () => steps.includes("abandoned") ? [] : [noteOnlyCommit] },
    send: () => Promise.reject(new Error("no coordinator")),
  } as unknown as Membership;
  const committer = new Committer(membership, "shop", context({ clock, emit: () => {} }));

  void committer.flush().then((result) => steps.push(`flush: ${result}`));
  await clock.advance(0);
  await clock.advance(1_000);

  assert.deepEqual(steps, ["sent", "sent", "sent", "abandoned", "flush: true"]);
});
