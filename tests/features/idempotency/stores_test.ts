/**
 * Tests every store: exclusive claims, expiry, lasting marks and distinct ids.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { type ClaimingStore, wrap } from "../../../features/idempotency/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { storesOfFile } from "./stores.ts";

const LONG_MS = 60_000;
/** Ids that a store could mix up or refuse. */
const ODD_IDS: readonly string[] = [
  "a",
  "A",
  "a ",
  " a",
  "á",
  "a\u0301",
  "a\0",
  "a\0b",
  "😀",
  "\ud83d",
  "\ude00",
  "\ufffd",
  "'; DROP TABLE t; --",
  "\\' OR 1=1 -- ",
  "?",
  "x".repeat(255),
  "x".repeat(256),
  "x".repeat(5_000),
  `${"x".repeat(5_000)}y`,
  "é".repeat(128),
];

for (const { name, ignore, open } of await storesOfFile()) {
  const on = (behaviour: string, body: (store: ClaimingStore) => Promise<void>): void =>
    test(`${name}: ${behaviour}`, async () => {
      const { store, close } = await open();
      try {
        await body(store);
      } finally {
        await close();
      }
    }, { ignore });

  on("seen and forget cover the versions of an id, and nothing else", async (store) => {
    const others = ["a@1", "a1@1-x", "A@1-x", "a@1-x@2-y", "a@shop.example"];
    for (const key of others) await store.remember(key);
    await store.claim("a@1-x", "token", LONG_MS);
    const whileClaimed = await store.seen("a");
    await store.remember("a@1-x");
    await store.remember("a@99-y", LONG_MS);
    const whenMarked = await store.seen("a");
    await store.forget("a");
    assert.deepEqual({ whileClaimed, whenMarked, whenForgotten: await store.seen("a") }, {
      whileClaimed: false,
      whenMarked: true,
      whenForgotten: false,
    });
    for (const key of ["a@1-x", "a@99-y"]) {
      assert.deepEqual(await store.claim(key, "again", LONG_MS), { kind: "claimed" });
    }
    for (const key of others) assert.equal(await store.seen(key), true, key);
  });

  on("a version is found after a later one has expired", async (store) => {
    await store.remember("a@1-x", LONG_MS);
    await store.remember("a@2-x", 1);
    await eventually(async () => !await store.seen("a@2-x"));
    assert.equal(await store.seen("a"), true);
  });

  on("a message without a version is no duplicate of a version", async (store) => {
    await store.remember("a@1-x");
    assert.equal(await wrap(store, () => "ran")({ meta: { id: "a" } }), "ran");
  });

  on("of fifty claims at a time one wins, and the others hear how long it lasts", async (store) => {
    const results = await Promise.all(
      Array.from({ length: 50 }, (_, n) => store.claim("m", `t${n}`, LONG_MS)),
    );
    assert.equal(results.filter(({ kind }) => kind === "claimed").length, 1);
    for (const result of results) {
      if (result.kind === "claimed") continue;
      assert.ok(result.kind === "inProgress", result.kind);
      assert.ok(result.forMs > LONG_MS - 30_000 && result.forMs <= LONG_MS, `${result.forMs}`);
    }
  });

  on("a mark is seen and ends every claim for good", async (store) => {
    assert.equal(await store.seen("m"), false);
    await store.claim("m", "t", LONG_MS);
    assert.equal(await store.seen("m"), false, "a claim is no mark");
    await store.remember("m");
    assert.equal(await store.seen("m"), true);
    assert.deepEqual(await store.claim("m", "u", LONG_MS), { kind: "done" });
    assert.equal(await store.extend("m", "t", LONG_MS), false);
    await store.release("m", "t");
    assert.equal(await store.seen("m"), true);
    await store.remember("m", LONG_MS);
    assert.equal(await store.seen("m"), true, "marked twice");
  });

  on("a claim that is released is free, and only its own token releases it", async (store) => {
    await store.claim("m", "t", LONG_MS);
    await store.release("m", "u");
    assert.equal((await store.claim("m", "u", LONG_MS)).kind, "inProgress");
    await store.release("m", "t");
    assert.equal((await store.claim("m", "u", LONG_MS)).kind, "claimed");
  });

  on("a claim ends with its lease, and can be extended before that", async (store) => {
    const startMs = systemClock.elapsed();
    await store.claim("m", "t", 1_500);
    assert.equal(await store.extend("m", "u", LONG_MS), false, "another token");
    await eventually(async () => (await store.claim("m", "u", LONG_MS)).kind === "claimed");
    assert.ok(systemClock.elapsed() - startMs >= 1_400, "the claim lasts until then");
    assert.equal(await store.extend("m", "t", LONG_MS), false, "it is another one's");
    await store.claim("n", "t", LONG_MS);
    assert.equal(await store.extend("n", "u", LONG_MS), false, "another token, on a live claim");
    assert.equal(await store.extend("n", "t", 10 * LONG_MS), true);
    const extended = await store.claim("n", "u", LONG_MS);
    assert.ok(extended.kind === "inProgress", extended.kind);
    assert.ok(extended.forMs > 9 * LONG_MS, `${extended.forMs}`);
  });

  // Contract: C207.
  on("a mark ends with its ttl; forget() ends it before, and claims too", async (store) => {
    await store.remember("m", 300);
    await store.remember("n");
    await eventually(async () => !await store.seen("m"));
    assert.equal((await store.claim("m", "t", LONG_MS)).kind, "claimed");
    assert.equal(await store.seen("n"), true);
    await store.forget("n");
    assert.equal(await store.seen("n"), false);
    await store.forget("m");
    assert.equal((await store.claim("m", "u", LONG_MS)).kind, "claimed");
    await store.forget("never");
  });

  on("of fifty claims at a time on a mark that is over one wins", async (store) => {
    await store.remember("m", 20);
    await eventually(async () => !await store.seen("m"));
    const results = await Promise.all(
      Array.from({ length: 50 }, (_, n) => store.claim("m", `t${n}`, LONG_MS)),
    );
    assert.equal(results.filter(({ kind }) => kind === "claimed").length, 1);
  });

  on("odd ids stay apart", async (store) => {
    for (const id of ODD_IDS) {
      assert.equal(await store.seen(id), false, JSON.stringify(id.slice(0, 20)));
      await store.remember(id);
      assert.equal(await store.seen(id), true, JSON.stringify(id.slice(0, 20)));
    }
    for (const id of ODD_IDS) assert.equal((await store.claim(id, "t", 1_000)).kind, "done");
  });

  on("many ids at a time do not get into each other's way", async (store) => {
    const ids = Array.from({ length: 100 }, (_, n) => `id-${n % 50}`);
    const results = await Promise.all(ids.map((id, n) => store.claim(id, `t${n}`, LONG_MS)));
    assert.equal(results.filter(({ kind }) => kind === "claimed").length, 50);
    await Promise.all(ids.map((id, n) => n % 2 ? store.remember(id) : store.release(id, `t${n}`)));
  });

  on("claims and marks at the same time each keep their own id, time and result", async (store) => {
    // Enough marks for every store to begin its batches.
    await Promise.all(Array.from({ length: 70 }, (_, n) => store.remember(`first-${n}`)));
    const kindsOf = (ids: readonly string[], token: string) =>
      Promise.all(ids.map(async (id) => (await store.claim(id, token, LONG_MS)).kind));
    assert.deepEqual(new Set(await kindsOf(ODD_IDS, "t")), new Set(["claimed"]));
    await Promise.all([
      store.remember("kept"),
      store.remember("long", 3e12),
      store.remember("over", 1.5),
    ]);
    await eventually(async () => !await store.seen("over"));
    const [over, kept, fresh, long, busy] = await kindsOf(
      ["over", "kept", "fresh", "long", "a"],
      "u",
    );
    assert.deepEqual({ over, kept, fresh, long, busy }, {
      over: "claimed",
      kept: "done",
      fresh: "claimed",
      long: "done",
      busy: "inProgress",
    });
    await Promise.all(ODD_IDS.map((id) => store.remember(id)));
    assert.deepEqual(new Set(await kindsOf(ODD_IDS, "u")), new Set(["done"]));
  });
}
