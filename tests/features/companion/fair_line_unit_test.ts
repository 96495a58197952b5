/**
 * The line of a fair queue, when several workers use it at once.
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
  const [clock, store] = [fakeClock(), new MemoryCompanionStore()];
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

test("a slow worker does not recover an entry that another has recovered and claimed", async () => {
  const { clock, store, lineOfWorker } = setUp();
  const [dead, slow, quick] = [lineOfWorker(), lineOfWorker(), lineOfWorker()];
  await store.put([{
    id: "a",
    version: "a",
    queue: dead.name,
    dueAtMs: 5,
    data: Uint8Array.of(1),
  }]);
  await dead.claim(1);
  await clock.advance(LEASE_MS);

  const [listed, answer] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  store.list = async (...given) => {
    Reflect.deleteProperty(store, "list");
    const entries = await store.list(...given);
    listed.resolve();
    await answer.promise;
    return entries;
  };
  const recovering = slow.recover();
  await listed.promise;
  await quick.recover();
  const first = await quick.claim(1);
  answer.resolve();
  await recovering;
  const second = await slow.claim(1);

  assert.deepEqual({ first: first.length, second: second.length }, { first: 1, second: 0 });
});

test("a new key does not wait for all the entries of an ended claim", async () => {
  const { store, lineOfWorker } = setUp();
  const line = lineOfWorker();
  const entryOf = (id: string, dueAtMs: number): StoredTimer => (
    { id, version: id, queue: line.name, dueAtMs, data: Uint8Array.of(1) }
  );
  await store.put(Array.from({ length: 100 }, (_, at) => entryOf(`big ${at}`, 1e13 + 1 + at)));
  await line.recover();

  await line.hasRoom();
  await store.put([entryOf("small", line.rounds.reserveRound("small"))]);

  assert.deepEqual((await line.claim(2)).map(({ id }) => id), ["big 0", "small"]);
});

test("an entry is recovered only when its lease has ended", async () => {
  const { clock, store, lineOfWorker } = setUp();
  const [owner, other] = [lineOfWorker(), lineOfWorker()];
  await store.put([{
    id: "a",
    version: "a",
    queue: owner.name,
    dueAtMs: 5,
    data: Uint8Array.of(1),
  }]);
  await owner.claim(1);

  for (const [ms, claimed] of [[LEASE_MS - 1, 0], [1, 1]] as const) {
    await clock.advance(ms);
    await other.recover();
    assert.equal((await other.claim(1)).length, claimed);
  }
});

for (
  const { outcome, error, isApplied } of [
    { outcome: "was refused", error: new Error("down"), isApplied: false },
    { outcome: "lost its reply", error: new PublishUncertainError("no reply"), isApplied: true },
  ]
) {
  test(`the totals count each entry once after an exchange that ${outcome}`, async () => {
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

    const [messages, bytes, released] = stored;
    assert.deepEqual({ messages, bytes, released }, { messages: 3, bytes: 30, released: 1 });
  });
}
