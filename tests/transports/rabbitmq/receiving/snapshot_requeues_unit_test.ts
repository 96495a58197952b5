/**
 * Tests how a closing snapshot reads the queue's counts
 * (`transports/rabbitmq/receiving/snapshot_requeues.ts`). The counts are scripted, because a test
 * cannot time another client against the polls. `admin/zero_limit_test.ts` uses a real broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { SnapshotRequeues } from "../../../../transports/rabbitmq/receiving/snapshot_requeues.ts";
import { test } from "../../../fixtures/harness.ts";

/**
 * Requeues 5 messages onto a queue of 10, whose ready count then follows `counts`.
 *
 * @param mayHaveZeroLimit False if the management API has ruled out a delivery limit of 0.
 */
async function closeWith(counts: number[], mayHaveZeroLimit = true) {
  const warnings: string[] = [];
  let polls = 0;
  const describe = () =>
    Promise.resolve({ ready: counts[Math.min(polls++, counts.length - 1)], consumers: 0 });
  const requeues = new SnapshotRequeues(
    { queue: "q", ended: new AbortController().signal } as never,
    { describe } as never,
    {
      clock: { sleep: () => Promise.resolve() },
      emit: ({ message }: { message: string }) => warnings.push(message),
    } as never,
    mayHaveZeroLimit,
  );
  requeues.recordFetch(10);
  for (let n = 0; n < 5; n++) requeues.recordNack();
  await requeues.closeChannel({ inFlight: 0 } as never);
  return { polls, warnings };
}

test("a snapshot stops waiting as soon as its messages are back", async () => {
  assert.deepEqual(await closeWith([10, 12, 15]), { polls: 3, warnings: [] });
});

test("a snapshot stops waiting, without a warning, once a polling worker takes a message", async () => {
  assert.deepEqual(await closeWith([10, 14, 13]), { polls: 3, warnings: [] });
});

test("a snapshot reports the messages that stay missing", async () => {
  const { warnings } = await closeWith([10, 12]);
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!, /^3 messages that were put back on 'q' did not reappear/);
});

test("without the management API, the warning names the length limit as a possible cause", async () => {
  const { warnings } = await closeWith([10, 12]);
  assert.match(warnings[0]!, /If it has no such limit, its length limit has dropped messages/);
});

test("a snapshot does not warn if the management API has ruled out a limit of 0", async () => {
  const { warnings } = await closeWith([10, 12], false);
  assert.deepEqual(warnings, []);
});

test("a snapshot waits for its messages even if it would not warn", async () => {
  assert.deepEqual(await closeWith([10, 12, 15], false), { polls: 3, warnings: [] });
});
