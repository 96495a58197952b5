/**
 * The wrapper of the other SDKs, and the store in memory.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { InMemoryStore, type Store, wrap } from "../../../features/idempotency/mod.ts";
import { advanceUntilSettled, NO_COUNTS, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const down = (): Promise<never> => Promise.reject(new Error("store down"));

// Contract: C208.
test("wrap() runs a handler once an id, and again after a failure", async () => {
  let fails = true;
  let runs = 0;
  const once = wrap(new InMemoryStore(), (envelope: { meta: { id: string } }) => {
    runs++;
    if (fails) throw new Error("boom");
    return envelope.meta.id;
  });
  await assert.rejects(once({ meta: { id: "a" } }), /boom/);
  fails = false;
  assert.equal(await once({ meta: { id: "a" } }), "a");
  assert.equal(await once({ meta: { id: "a" } }), undefined);
  assert.equal(await once({ meta: { id: "b" } }), "b");
  assert.equal(runs, 3);
});

test("wrap() runs every envelope without a usable id, and does not ask the store (C209)", async () => {
  const store: Store = { seen: down, remember: down, forget: down };
  let runs = 0;
  const once = wrap(store, () => void runs++);
  const metas = [undefined, null, {}, { id: "" }, { id: " \t" }, { id: 7 }, { id: null }, "x"];
  for (const meta of metas) await once({ meta });
  await once({});
  await once(null as never);
  assert.equal(runs, metas.length + 2);
});

test("wrap() rejects while the store is down, and swallows that the mark could not be written (C210, C211)", async () => {
  const reported: unknown[] = [];
  let runs = 0;
  const onRememberError = (id: string, error: unknown): void => {
    reported.push(id, (error as Error).message);
    throw new Error("ignored");
  };
  const blind = wrap({ seen: down, remember: down, forget: down }, () => ++runs);
  await assert.rejects(blind({ meta: { id: "a" } }), /store down/);
  assert.equal(runs, 0);
  const store: Store = { seen: () => false, remember: down, forget: down };
  assert.equal(await wrap(store, () => ++runs, { onRememberError })({ meta: { id: "a" } }), 1);
  assert.equal(await wrap(store, () => ++runs)({ meta: { id: "a" } }), 2);
  assert.deepEqual(reported, ["a", "store down"]);
  assert.throws(() => wrap({} as never, () => {}), { code: "invalid_option" });
});

test("a store that is down in wrap() uses no attempt, and the caller gets the store's own error", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, clock, seen }) => {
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
    assert.ok(errors.every((error, index) => caught[index] === error));
    const causes = seen.of("dependencyFailed").map(({ error }) => error.cause);
    assert.deepEqual(causes, errors.slice(0, 2));
  });
});

test("InMemoryStore forgets the oldest marks beyond its bound, and claims last of all", () => {
  const store = new InMemoryStore({ maxIds: 3 });
  store.claim("claimed", "t", 60_000);
  for (const id of ["a", "b", "c", "d"]) store.remember(id);
  assert.equal(store.size, 3);
  assert.deepEqual(["a", "b", "c", "d"].map((id) => store.seen(id)), [false, false, true, true]);
  assert.equal(store.claim("claimed", "u", 1).kind, "inProgress");
  const claims = new InMemoryStore({ maxIds: 2 });
  for (const id of ["a", "b", "c"]) claims.claim(id, "t", 60_000);
  assert.equal(claims.size, 2);
  const large = new InMemoryStore({ maxIds: 1_000 });
  for (let n = 0; n < 100_000; n++) large.remember(`${n}`, 60_000);
  assert.equal(large.size, 1_000);
});

test("InMemoryStore keeps time by its clock, and nothing that is over", async () => {
  const clock = fakeClock();
  const store = new InMemoryStore({ clock });
  store.remember("m", 1_000);
  store.claim("n", "t", 1_000);
  await clock.advance(999);
  assert.deepEqual(store.claim("n", "u", 1), { kind: "inProgress", forMs: 1 });
  await clock.advance(1);
  assert.equal(store.seen("m"), false);
  assert.equal(store.claim("n", "u", 1_000).kind, "claimed");
  assert.equal(store.size, 1);
});

test("new InMemoryStore() rejects options out of bounds", () => {
  for (const maxIds of [0, -1, 1.5, NaN, Infinity, "9"]) {
    assert.throws(() => new InMemoryStore({ maxIds: maxIds as never }), {
      code: "invalid_option",
      message: /'maxIds'/,
    });
  }
  assert.throws(() => new InMemoryStore({ clock: {} as never }), /'clock'/);
  assert.throws(() => new InMemoryStore({ max: 1 } as never), /valid options are/);
});
