/**
 * Tests how `Membership.commit()` (`transports/kafka/groups/membership.ts`) handles refused and
 * unanswered commits.
 *
 * The scripted consumer delivers one record at offset 7, so a successful commit is at offset 8. Its
 * member id is `me`. Each `Answer` is the broker's response to one commit, and any further commit
 * succeeds.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Membership } from "../../../../transports/kafka/groups/membership.ts";
import { test } from "../../../fixtures/harness.ts";
import { type Answer, scriptedConsumer } from "../scripted.ts";

const PARTITION = { topic: "orders", partition: 0 };

function refuse(): never {
  const message = "Specified group generation id is not valid";
  throw Object.assign(new Error(message), { type: "ILLEGAL_GENERATION" });
}

const neverRespond: Answer = () => new Promise(() => {});

/** Creates a membership with one unsettled record. Its commits get `answers`, in order. */
async function setUp(...answers: readonly Answer[]) {
  const clock = fakeClock();
  const script = scriptedConsumer(PARTITION, answers);
  const ending = new AbortController();
  const nothing = (): void => {};
  const membership = new Membership({
    action: "receive from 'orders'",
    readsAhead: false,
    context: { clock, emit: nothing },
    ended: ending.signal,
    available: nothing,
    lost: nothing,
    failed: nothing,
    consumer: script.consumer,
  });
  await membership.join();
  script.deliver();
  const [received] = membership.buffer.take(1);
  return { membership, clock, ending, received: received!, committed: script.committed };
}

test("commit() retries immediately if the member rejoined before the refusal arrived", async () => {
  const rejoinThenRefuse: Answer = (events) => {
    events.assigned("me", [PARTITION]);
    refuse();
  };
  const { membership, received, committed } = await setUp(rejoinThenRefuse);
  // The clock never advances, so any wait before the retry would hang the test.
  assert.equal(await membership.commit(received), "settled");
  assert.deepEqual(committed, [8n]);
});

test("a refused commit() resolves to 'expired' if the partition is assigned under another member id", async () => {
  const reassignThenRefuse: Answer = (events) => {
    events.assigned("another id", [PARTITION]);
    refuse();
  };
  const { membership, received } = await setUp(reassignThenRefuse);
  assert.equal(await membership.commit(received), "expired");
});

test("commit() retries a refused commit even if no rejoin follows", async () => {
  const { membership, clock, received, committed } = await setUp(refuse, refuse);
  const settled = membership.commit(received);
  // Each of the two retries first waits 1 s for a rejoin. The rest is a margin.
  for (const _ of Array(4)) await clock.advance(1_000);
  assert.equal(await settled, "settled");
  assert.deepEqual(committed, [8n]);
});

test("commit() rejects if the group keeps refusing it", async () => {
  const { membership, clock, received } = await setUp(...Array<Answer>(60).fill(refuse));
  const rejected = assert.rejects(membership.commit(received), /generation/);
  // A commit is retried for 15 s. The rest is a margin.
  for (const _ of Array(17)) await clock.advance(1_000);
  await rejected;
});

test("an unanswered commit() rejects after 30 s, or as soon as the consumer closes", async () => {
  const { membership, clock, ending, received, committed } = await setUp(
    neverRespond,
    neverRespond,
  );
  const timedOut = assert.rejects(
    membership.commit(received),
    /the commit request got no response within 30000 ms/,
  );
  for (const _ of Array(31)) await clock.advance(1_000);
  await timedOut;

  const aborted = assert.rejects(
    membership.commit(received),
    /the commit request got no response before the consumer closed/,
  );
  await clock.advance(0);
  ending.abort();
  await aborted;
  assert.deepEqual(committed, []);
});

test("commit() succeeds after an earlier commit of the same record timed out", async () => {
  const { membership, clock, received, committed } = await setUp(neverRespond);
  const timedOut = assert.rejects(membership.commit(received), /no response/);
  for (const _ of Array(31)) await clock.advance(1_000);
  await timedOut;
  assert.equal(await membership.commit(received), "settled");
  assert.deepEqual(committed, [8n]);
});
