/**
 * Tests concurrent use of a fair queue's _line_, its backlog in the companion's store
 * (`features/companion/fair/line.ts` and `totals.ts`).
 *
 * A worker _claims_ entries for the length of a lease. Once the lease has expired, any worker may
 * _recover_ them, which puts them back in the line. An unclaimed entry's `dueAtMs` is not a time
 * but its _round_: its position in the round-robin order of keys.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { PublishUncertainError } from "@bq/core";
import { MemoryCompanionStore, type StoredTimer } from "@bq/core/companion";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { LEASE_MS, Line, type LineParts } from "../../../features/companion/fair/line.ts";
import { StoreCalls } from "../../../features/companion/store/store_calls.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import { test } from "../../fixtures/harness.ts";

function setUp(): { clock: FakeClock; store: MemoryCompanionStore; lineOfWorker(): Line } {
  const clock = fakeClock();
  const store = new MemoryCompanionStore();
  const host = {
    clock,
    closing: new AbortController().signal,
    emit() {},
  } as unknown as CompanionHost;
  const parts = {
    host,
    calls: new StoreCalls(store, host),
    names: { lineOf: (queue: string) => `line ${queue}` },
    writer: { nextId: () => crypto.randomUUID() },
  } as unknown as LineParts;
  return { clock, store, lineOfWorker: () => new Line(parts, "work") };
}

function entryIn(line: Line, id: string, dueAtMs: number): StoredTimer {
  return { id, version: id, queue: line.name, dueAtMs, data: Uint8Array.of(1) };
}

test("a slow worker does not recover an entry that another has recovered and claimed", async () => {
  const { clock, store, lineOfWorker } = setUp();
  const dead = lineOfWorker();
  const slow = lineOfWorker();
  const quick = lineOfWorker();
  await store.put([entryIn(dead, "a", 5)]);
  await dead.claim(1);
  await clock.advance(LEASE_MS);

  // The slow worker lists the expired entry, but gets the reply after the quick worker's claim.
  const listed = Promise.withResolvers<void>();
  const reply = Promise.withResolvers<void>();
  store.list = async (...args) => {
    Reflect.deleteProperty(store, "list");
    const entries = await store.list(...args);
    listed.resolve();
    await reply.promise;
    return entries;
  };
  const recovering = slow.recover();
  await listed.promise;
  await quick.recover();
  const claimedByQuick = await quick.claim(1);
  reply.resolve();
  await recovering;
  const claimedBySlow = await slow.claim(1);

  assert.equal(claimedByQuick.length, 1);
  assert.equal(claimedBySlow.length, 0);
});

test("after 100 entries are recovered, a new key waits for only the first of them", async () => {
  const { store, lineOfWorker } = setUp();
  const line = lineOfWorker();
  // A claimed entry's `dueAtMs` is 1e13 plus its lease's expiry, so these leases expired long ago.
  await store.put(Array.from({ length: 100 }, (_, n) => entryIn(line, `big ${n}`, 1e13 + 1 + n)));
  await line.recover();

  await line.hasRoom();
  await store.put([entryIn(line, "small", line.rounds.reserveRound("small"))]);

  assert.deepEqual((await line.claim(2)).map(({ id }) => id), ["big 0", "small"]);
});

test("recover() puts a claimed entry back only once its lease has expired", async () => {
  const { clock, store, lineOfWorker } = setUp();
  const owner = lineOfWorker();
  const other = lineOfWorker();
  await store.put([entryIn(owner, "a", 5)]);
  await owner.claim(1);

  await clock.advance(LEASE_MS - 1);
  await other.recover();
  assert.equal((await other.claim(1)).length, 0);

  await clock.advance(1);
  await other.recover();
  assert.equal((await other.claim(1)).length, 1);
});

for (
  const { outcome, error, isApplied } of [
    { outcome: "was refused", error: new Error("down"), isApplied: false },
    { outcome: "lost its reply", error: new PublishUncertainError("no reply"), isApplied: true },
  ]
) {
  test(`the store's counters count each entry once after a totals.exchange() that ${outcome}`, async () => {
    const { store, lineOfWorker } = setUp();
    const { totals, name } = lineOfWorker();
    const entry = { id: "a", version: "a", queue: name, dueAtMs: 5, data: new Uint8Array(10) };
    const change = store.change.bind(store);
    totals.added([entry, entry, entry]);
    totals.released([entry]);
    store.change = async (changes) => {
      totals.added([entry]);
      if (isApplied) await change(changes);
      throw error;
    };
    await assert.rejects(totals.exchange(), { cause: error });

    let stored: readonly number[] = [];
    store.change = async (changes) => stored = await change(changes);
    await totals.exchange();

    // Four entries of 10 bytes were added, the last during the failed call. One was released.
    const [messages, bytes, released] = stored;
    assert.deepEqual({ messages, bytes, released }, { messages: 3, bytes: 30, released: 1 });
  });
}

test("the line's numbering restarts when it is empty, but not while entries are claimed", async () => {
  const { store, lineOfWorker } = setUp();
  const line = lineOfWorker();
  const firstRound = line.rounds.head;
  await store.put([entryIn(line, "a", firstRound + 420)]);
  line.observe(firstRound + 420);
  const claimed = await line.claim(1);
  assert.equal(line.rounds.head, firstRound + 420);

  await line.remove(claimed);
  await line.claim(1);
  assert.equal(line.rounds.head, firstRound);
});
