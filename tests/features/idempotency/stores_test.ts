/**
 * Tests the memory, Redis and SQL stores against the `ClaimingStore` interface
 * (`features/idempotency/store.ts`).
 *
 * A _claim_ is a lock on a message id that expires after a lease. A _mark_, which `remember`
 * writes, records that the message was handled. A _version_ of a message, such as a restarted job,
 * has the key `<id>@<version>`, as in "a@1-x". Below, "m" and "n" are message ids, and "t" and "u"
 * are the tokens of competing claims.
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

/** A lease or TTL that does not expire during a test. */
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
  // The SQL store replaces an id of more than 255 bytes with its digest.
  "x".repeat(255),
  "x".repeat(256),
  "x".repeat(5_000),
  `${"x".repeat(5_000)}y`,
  "é".repeat(128),
];

for (const { name, ignore, open } of await storesOfFile()) {
  const testStore = (behaviour: string, body: (store: ClaimingStore) => Promise<void>): void =>
    test(`${name}: ${behaviour}`, async () => {
      const { store, close } = await open();
      try {
        await body(store);
      } finally {
        await close();
      }
    }, { ignore });

  testStore(
    "forget() finds the versions of an id that starts with a byte order mark",
    async (store) => {
      await store.remember("\ufeffa@1-x");
      assert.equal(await store.seen("\ufeffa"), true);
      await store.forget("\ufeffa");
      assert.equal(await store.seen("\ufeffa@1-x"), false);
    },
  );

  testStore(
    "seen() and forget() apply to an id's versions, but not to keys that only look similar",
    async (store) => {
      const similarKeys = ["a@1", "a1@1-x", "A@1-x", "a@1-x@2-y", "a@shop.example"];
      for (const key of similarKeys) await store.remember(key);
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
        const result = await store.claim(key, "again", LONG_MS);
        assert.deepEqual(result, { kind: "claimed" }, `claiming ${key} returned ${result.kind}`);
      }
      for (const key of similarKeys) {
        assert.equal(await store.seen(key), true, `${key} was forgotten`);
      }
    },
  );

  testStore(
    "seen() still finds an earlier version after a later version has expired",
    async (store) => {
      await store.remember("a@1-x", LONG_MS);
      await store.remember("a@2-x", 1);
      await eventually(async () => !await store.seen("a@2-x"));
      assert.equal(await store.seen("a"), true);
    },
  );

  testStore(
    "wrap() runs a message without a version even if a version of its id is marked",
    async (store) => {
      await store.remember("a@1-x");
      assert.equal(await wrap(store, () => "ran")({ meta: { id: "a" } }), "ran");
    },
  );

  testStore(
    "one of 50 concurrent claims succeeds, and the others return the remaining lease",
    async (store) => {
      const results = await Promise.all(
        Array.from({ length: 50 }, (_, n) => store.claim("m", `t${n}`, LONG_MS)),
      );
      assert.equal(
        results.filter(({ kind }) => kind === "claimed").length,
        1,
      );
      for (const result of results) {
        if (result.kind === "claimed") continue;
        assert.ok(result.kind === "inProgress", result.kind);
        // The 30 s are a margin for the time that the claims take.
        assert.ok(
          result.forMs > LONG_MS - 30_000 && result.forMs <= LONG_MS,
          `${result.forMs} ms of the lease remain`,
        );
      }
    },
  );

  testStore(
    "remember() replaces a claim with a mark, which cannot be claimed, extended or released",
    async (store) => {
      assert.equal(await store.seen("m"), false);
      await store.claim("m", "t", LONG_MS);
      assert.equal(await store.seen("m"), false, "a claim must not count as a mark");

      await store.remember("m");
      assert.equal(await store.seen("m"), true);
      assert.deepEqual(await store.claim("m", "u", LONG_MS), { kind: "done" });
      assert.equal(await store.extend("m", "t", LONG_MS), false);
      await store.release("m", "t");
      assert.equal(await store.seen("m"), true);

      await store.remember("m", LONG_MS);
      assert.equal(await store.seen("m"), true, "a second remember() must keep the mark");
    },
  );

  testStore("release() frees an id only if it is given the claim's token", async (store) => {
    await store.claim("m", "t", LONG_MS);
    await store.release("m", "u");
    assert.equal((await store.claim("m", "u", LONG_MS)).kind, "inProgress");
    await store.release("m", "t");
    assert.equal((await store.claim("m", "u", LONG_MS)).kind, "claimed");
  });

  testStore(
    "a claim expires with its lease, and only its current owner can extend it",
    async (store) => {
      const startMs = systemClock.elapsed();
      await store.claim("m", "t", 1_500);
      assert.equal(
        await store.extend("m", "u", LONG_MS),
        false,
        "another token extended the claim",
      );
      await eventually(async () => (await store.claim("m", "u", LONG_MS)).kind === "claimed");
      const lastedMs = systemClock.elapsed() - startMs;
      // The bound is the lease, less a margin of 100 ms.
      assert.ok(lastedMs >= 1_400, `the claim expired after ${lastedMs} ms`);
      assert.equal(
        await store.extend("m", "t", LONG_MS),
        false,
        "the former owner extended the claim",
      );

      // A second claim is extended before it expires.
      await store.claim("n", "t", LONG_MS);
      assert.equal(
        await store.extend("n", "u", LONG_MS),
        false,
        "another token extended a live claim",
      );
      assert.equal(await store.extend("n", "t", 10 * LONG_MS), true);
      const extended = await store.claim("n", "u", LONG_MS);
      assert.ok(extended.kind === "inProgress", extended.kind);
      assert.ok(extended.forMs > 9 * LONG_MS, `${extended.forMs} ms of the lease remain`);
    },
  );

  // Contract: C207.
  testStore(
    "a mark expires after its TTL, and forget() removes a mark or a claim immediately",
    async (store) => {
      await store.remember("m", 300);
      await store.remember("n");
      await eventually(async () => !await store.seen("m"));
      assert.equal((await store.claim("m", "t", LONG_MS)).kind, "claimed");
      assert.equal(await store.seen("n"), true);

      // Now "n" is marked, "m" is claimed, and "never" is unknown.
      await store.forget("n");
      assert.equal(await store.seen("n"), false);
      await store.forget("m");
      assert.equal((await store.claim("m", "u", LONG_MS)).kind, "claimed");
      await store.forget("never");
    },
  );

  testStore(
    "one of 50 concurrent claims succeeds on an id whose mark has expired",
    async (store) => {
      await store.remember("m", 20);
      await eventually(async () => !await store.seen("m"));
      const results = await Promise.all(
        Array.from({ length: 50 }, (_, n) => store.claim("m", `t${n}`, LONG_MS)),
      );
      assert.equal(results.filter(({ kind }) => kind === "claimed").length, 1);
    },
  );

  testStore("similar, very long and malformed ids each get their own mark", async (store) => {
    const label = (id: string) => `${JSON.stringify(id.slice(0, 20))} (length ${id.length})`;
    for (const id of ODD_IDS) {
      assert.equal(await store.seen(id), false, `${label(id)} collides with an earlier id`);
      await store.remember(id);
      assert.equal(await store.seen(id), true, `${label(id)} was not marked`);
    }
    for (const id of ODD_IDS) {
      const { kind } = await store.claim(id, "t", 1_000);
      assert.equal(kind, "done", `claiming ${label(id)} returned ${kind}`);
    }
  });

  testStore(
    "concurrent claims, marks and releases of 50 ids do not interfere with each other",
    async (store) => {
      // Each id is claimed twice.
      const ids = Array.from({ length: 100 }, (_, n) => `id-${n % 50}`);
      const results = await Promise.all(ids.map((id, n) => store.claim(id, `t${n}`, LONG_MS)));
      assert.equal(results.filter(({ kind }) => kind === "claimed").length, 50);
      await Promise.all(
        ids.map((id, n) => n % 2 ? store.remember(id) : store.release(id, `t${n}`)),
      );

      // The odd ids were marked, and the even ids were released with both of their tokens.
      await Promise.all(
        ids.slice(0, 50).map(async (id, n) => {
          const { kind } = await store.claim(id, "u", LONG_MS);
          assert.deepEqual({ id, kind }, { id, kind: n % 2 ? "done" : "claimed" });
        }),
      );
    },
  );

  testStore(
    "batched claims and marks each keep their own id, duration and result",
    async (store) => {
      // Write enough marks for every store to start batching.
      await Promise.all(Array.from({ length: 70 }, (_, n) => store.remember(`first-${n}`)));
      const claimAll = (ids: readonly string[], token: string) =>
        Promise.all(ids.map(async (id) => (await store.claim(id, token, LONG_MS)).kind));
      assert.deepEqual(new Set(await claimAll(ODD_IDS, "t")), new Set(["claimed"]));

      // These marks last forever, for about 95 years, and for 1.5 ms.
      await Promise.all([
        store.remember("kept"),
        store.remember("long", 3e12),
        store.remember("over", 1.5),
      ]);
      await eventually(async () => !await store.seen("over"));
      // "a" is one of the `ODD_IDS`, which are still claimed.
      const [over, kept, fresh, long, busy] = await claimAll(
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
      assert.deepEqual(new Set(await claimAll(ODD_IDS, "u")), new Set(["done"]));
    },
  );
}
