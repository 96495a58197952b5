/**
 * Tests `wrap`, the simple deduplication that the other SDKs also offer, and `InMemoryStore`
 * (`features/idempotency/wrap.ts` and `memory_store.ts`).
 *
 * A _mark_ records that a message id has been handled. A _claim_ is an expiring lock on an id, and
 * "t" and "u" are the tokens of competing claims.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { fakeClock } from "@bq/core/testing";
import { InMemoryStore, type Store, wrap } from "../../../features/idempotency/mod.ts";
import { advanceUntilSettled, NO_COUNTS, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const rejectAsStoreDown = (): Promise<never> => Promise.reject(new Error("store down"));

// Contract: C208.
test("wrap() runs a handler once per id, not counting a run that fails", async () => {
  let shouldFail = true;
  let runs = 0;
  const once = wrap(new InMemoryStore(), (envelope: { meta: { id: string } }) => {
    runs++;
    if (shouldFail) throw new Error("boom");
    return envelope.meta.id;
  });
  await assert.rejects(once({ meta: { id: "a" } }), /boom/);
  shouldFail = false;
  assert.equal(await once({ meta: { id: "a" } }), "a");
  assert.equal(await once({ meta: { id: "a" } }), undefined);
  assert.equal(await once({ meta: { id: "b" } }), "b");
  // The handler ran twice for "a", and once for "b".
  assert.equal(runs, 3);
});

const UNUSABLE_METAS = [
  undefined,
  null,
  {},
  { id: "" },
  { id: " \t" },
  { id: 7 },
  { id: null },
  "x",
];

for (const envelope of [...UNUSABLE_METAS.map((meta) => ({ meta })), {}, null]) {
  test(`wrap() runs ${inspect(envelope)}, which has no usable id, without calling the store (C209)`, async () => {
    const store: Store = {
      seen: rejectAsStoreDown,
      remember: rejectAsStoreDown,
      forget: rejectAsStoreDown,
    };
    let runs = 0;
    const once = wrap(store, () => void runs++);
    await once(envelope as never);
    assert.equal(runs, 1);
  });
}

test("wrap() rejects without running the handler if the store is down (C210)", async () => {
  let runs = 0;
  const once = wrap({
    seen: rejectAsStoreDown,
    remember: rejectAsStoreDown,
    forget: rejectAsStoreDown,
  }, () => ++runs);
  await assert.rejects(once({ meta: { id: "a" } }), /store down/);
  assert.equal(runs, 0);
});

test("if the mark cannot be written, wrap() returns the handler's result and calls onRememberError (C211)", async () => {
  const reported: unknown[] = [];
  let runs = 0;
  const onRememberError = (id: string, error: unknown): void => {
    reported.push({ id, message: (error as Error).message });
    throw new Error("ignored");
  };
  const store: Store = {
    seen: () => false,
    remember: rejectAsStoreDown,
    forget: rejectAsStoreDown,
  };
  assert.equal(await wrap(store, () => ++runs, { onRememberError })({ meta: { id: "a" } }), 1);
  assert.equal(await wrap(store, () => ++runs)({ meta: { id: "a" } }), 2);
  assert.deepEqual(reported, [{ id: "a", message: "store down" }]);
});

test("wrap() rejects an object that is not a store", () => {
  assert.throws(() => wrap({} as never, () => {}), { code: "invalid_option" });
});

test("a store outage in wrap() uses no attempt, and the caller gets the store's original error", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, clock, seen }) => {
    // The first message meets these errors in order. Two are outages, but the third means that the
    // database rejects the id, which fails the message. The second message then succeeds.
    const errors = [
      Object.assign(new Error("refused"), { code: "ECONNREFUSED" }),
      new Error("store down"),
      Object.assign(new Error("invalid input syntax for type uuid"), { code: "22P02" }),
    ];
    const caught: unknown[] = [];
    const store: Store = {
      seen: () => caught.length < errors.length && Promise.reject(errors[caught.length]),
      remember() {},
      forget() {},
    };
    const once = wrap(store, () => {});
    bq.handle(URN, (_, ctx) =>
      once(ctx.envelope).catch((error) => {
        caught.push(error);
        throw error;
      }));
    for (const n of [1, 2]) await bq.publish(URN, { n });
    const counts = await advanceUntilSettled(bq.consume({ waitMs: 0, concurrency: 1 }), clock);
    assert.deepEqual({ ...counts }, { ...NO_COUNTS, failed: 1, deadLettered: 1, handled: 1 });
    for (const [index, error] of errors.entries()) assert.equal(caught[index], error);
    const causes = seen.of("dependencyFailed").map(({ error }) => error.cause);
    assert.deepEqual(causes, errors.slice(0, 2));
  });
});

test("InMemoryStore evicts the oldest marks beyond maxIds, and keeps an older claim", () => {
  const store = new InMemoryStore({ maxIds: 3 });
  store.claim("claimed", "t", 60_000);
  for (const id of ["a", "b", "c", "d"]) store.remember(id);
  assert.equal(store.size, 3);
  assert.deepEqual(
    { a: store.seen("a"), b: store.seen("b"), c: store.seen("c"), d: store.seen("d") },
    { a: false, b: false, c: true, d: true },
  );
  assert.equal(store.claim("claimed", "u", 1).kind, "inProgress");
});

test("InMemoryStore stays within maxIds even if it holds only claims", () => {
  const store = new InMemoryStore({ maxIds: 2 });
  for (const id of ["a", "b", "c"]) store.claim(id, "t", 60_000);
  assert.equal(store.size, 2);
});

test("InMemoryStore stays within maxIds after 100,000 marks with a TTL", () => {
  const store = new InMemoryStore({ maxIds: 1_000 });
  for (let n = 0; n < 100_000; n++) store.remember(`${n}`, 60_000);
  assert.equal(store.size, 1_000);
});

test("InMemoryStore expires marks and claims by the given clock, and deletes them", async () => {
  const clock = fakeClock();
  const store = new InMemoryStore({ clock });
  store.remember("m", 1_000);
  store.claim("n", "t", 1_000);
  await clock.advance(999);
  assert.deepEqual(store.claim("n", "u", 1), { kind: "inProgress", forMs: 1 });

  await clock.advance(1);
  assert.equal(store.seen("m"), false);
  assert.equal(store.claim("n", "u", 1_000).kind, "claimed");
  // Only the new claim remains.
  assert.equal(store.size, 1);
});

for (const maxIds of [0, -1, 1.5, NaN, Infinity, "9"]) {
  test(`new InMemoryStore() rejects maxIds: ${inspect(maxIds)}`, () => {
    assert.throws(() => new InMemoryStore({ maxIds: maxIds as never }), {
      code: "invalid_option",
      message: /'maxIds'/,
    });
  });
}

test("new InMemoryStore() rejects an invalid clock", () => {
  assert.throws(() => new InMemoryStore({ clock: {} as never }), /'clock'/);
});

test("new InMemoryStore() rejects an unknown option, and lists the valid options", () => {
  assert.throws(() => new InMemoryStore({ max: 1 } as never), /valid options are/);
});
