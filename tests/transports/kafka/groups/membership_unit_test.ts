/**
 * A membership whose group moves on, with a scripted member.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { Membership } from "../../../../transports/kafka/groups/membership.ts";
import { test } from "../../../fixtures/harness.ts";
import { type Answer, scriptedConsumer } from "../scripted.ts";

const PLACE = { topic: "orders", partition: 0 };

function refuse(): never {
  const message = "Specified group generation id is not valid";
  throw Object.assign(new Error(message), { type: "ILLEGAL_GENERATION" });
}

/** A membership with one unsettled record, whose commits are answered in turn. */
async function withRecord(...answers: readonly Answer[]) {
  const clock = fakeClock();
  const script = scriptedConsumer(PLACE, answers);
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

test("a commit is tried at once when the group was rejoined before its refusal arrived", async () => {
  const rejoined: Answer = (events) => {
    events.assigned("me", [PLACE]);
    refuse();
  };
  const { membership, received, committed } = await withRecord(rejoined);
  // The clock stands still: nothing is waited for.
  assert.equal(await membership.commit(received), "settled");
  assert.deepEqual(committed, [8n]);
});

test("a commit that the group refused expires when another member has the partition", async () => {
  const gone: Answer = (events) => {
    events.assigned("another id", [PLACE]);
    refuse();
  };
  const { membership, received } = await withRecord(gone);
  assert.equal(await membership.commit(received), "expired");
});

test("a commit is tried again without a word of the group, and given up in the end", async () => {
  const { membership, clock, received, committed } = await withRecord(refuse, refuse);
  const settled = membership.commit(received);
  for (const _ of Array(4)) await clock.advance(1_000);
  assert.equal(await settled, "settled");
  assert.deepEqual(committed, [8n]);

  const endless = await withRecord(...Array<Answer>(60).fill(refuse));
  const ended = assert.rejects(endless.membership.commit(endless.received), /generation/);
  for (const _ of Array(17)) await endless.clock.advance(1_000);
  await ended;
});

test("a commit without an answer counts as one that failed", async () => {
  const silent: Answer = () => new Promise(() => {});
  const { membership, clock, ending, received, committed } = await withRecord(silent, silent);
  const given = assert.rejects(
    membership.commit(received),
    /the commit request got no response within 30000 ms/,
  );
  for (const _ of Array(31)) await clock.advance(1_000);
  await given;
  const cut = assert.rejects(
    membership.commit(received),
    /the commit request got no response before the consumer closed/,
  );
  await clock.advance(0);
  ending.abort();
  await cut;
  assert.deepEqual(committed, []);
});

test("a commit is made again after one that was not answered", async () => {
  const silent: Answer = () => new Promise(() => {});
  const { membership, clock, received, committed } = await withRecord(silent);
  const given = assert.rejects(membership.commit(received), /no response/);
  for (const _ of Array(31)) await clock.advance(1_000);
  await given;
  assert.equal(await membership.commit(received), "settled");
  assert.deepEqual(committed, [8n]);
});
