/**
 * Tests that messages share the calls of a store and a timer, but not their failures.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { Cluster, Redis } from "ioredis";
import { systemClock } from "@bq/core/codec";
import {
  type ClaimingStore,
  redisStore,
  type SqlStore,
  sqlStore,
} from "../../../features/idempotency/mod.ts";
import { createBatcher } from "../../../features/idempotency/batches.ts";
import { isMessageFault } from "../../../features/idempotency/message_faults.ts";
import { createWait } from "../../../features/idempotency/waits.ts";
import { registerBuiltIn } from "../../../internal/sql/executor.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

const LONG_MS = 60_000;
const idsOf = (name: string): string[] => Array.from({ length: 50 }, (_, n) => name + n);
const markAll = (store: ClaimingStore, ids: string[]) =>
  Promise.all(ids.map((id) => store.remember(id)));

/** Claims ids at once, and counts the outcomes. */
async function claimAll(store: ClaimingStore, ids: string[]): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  for (const one of await Promise.allSettled(ids.map((id) => store.claim(id, "t", LONG_MS)))) {
    const kind = "value" in one ? one.value.kind : isMessageFault(one.reason) ? "badId" : "failed";
    counts[kind] = (counts[kind] ?? 0) + 1;
  }
  return counts;
}

test("claims leave before the end of the turn only while few calls are under way", async () => {
  const sent: string[] = [];
  const answer = Promise.withResolvers<void>();
  const add = createBatcher(() => true, async (writes) => {
    sent.push(writes.map(({ key }) => key).join(""));
    await answer.promise;
    return writes.map(({ key }) => key);
  }, 2);
  const results: Promise<string | undefined>[] = [];
  for (const [mark, claim] of ["aA", "bB", "cC", "dD"]) {
    results.push(add({ key: mark!, token: null, ms: 1 }), add({ key: claim!, token: "t", ms: 1 }));
    for (let job = 0; job < 10; job++) await undefined;
  }
  assert.deepEqual(sent, ["aA", "bB"]);
  answer.resolve();
  assert.equal((await Promise.all(results)).join(""), "aAbBcCdD");
  assert.deepEqual(sent, ["aA", "bB", "cCdD"]);
});

const ignore = await absentRedis();
const server = brokerOfFile(ignore, () => startRedis({ own: true }));

test(
  "redisStore() sends one script with its usual permissions, and a bad id fails alone",
  async () => {
    const client = new Redis(server().url);
    try {
      await client.rpush("ok:list", "x");
      await client.call(
        "ACL",
        ..."SETUSER narrow on >secret ~ok:[a-z]* +eval +set +get +pttl".split(" "),
      );
      await client.auth("narrow", "secret");
      let calls = 0;
      const write = client.stream.write.bind(client.stream);
      client.stream.write = (command: string) => (calls++, write(command));
      const store = redisStore(client, { prefix: "ok:" });
      await markAll(store, idsOf("first"));
      calls = 0;
      const [counts] = await Promise.all([claimAll(store, idsOf("a")), store.remember("m")]);
      assert.deepEqual({
        counts,
        calls,
        mark: await client.get("ok:m"),
        claim: await client.get("ok:a0"),
      }, { counts: { claimed: 50 }, calls: 1, mark: "1", claim: "claim:t" });
      assert.deepEqual(await claimAll(store, ["b", "list", "c"]), { claimed: 2, badId: 1 });
      assert.deepEqual(await claimAll(store, ["d", "Denied", "e"]), { claimed: 2, failed: 1 });
    } finally {
      await client.quit();
    }
  },
  { ignore },
);

test(
  "redisStore() keeps each key in its place behind a proxy that routes by the first key",
  async () => {
    const shards = [1, 2].map((db) => new Redis(server().port, "127.0.0.1", { db }));
    const call = (name: string, ...args: string[]) =>
      shards[Number(args[name === "EVAL" ? 2 : 0]!.at(-1)) % 2]!.call(name, ...args);
    // The store takes it for a client of ioredis, which knows nothing of the proxy behind it.
    const proxy = { call, callBuffer: call, silentEmit() {} };
    try {
      const store = redisStore(proxy);
      await markAll(store, idsOf("a"));
      assert.deepEqual(await claimAll(store, idsOf("a")), { done: 50 });
    } finally {
      for (const shard of shards) await shard.quit();
    }
  },
  { ignore },
);

const cluster = brokerOfFile(ignore, () => startRedis({ cluster: true }));

test("redisStore() claims and marks many ids at once on a cluster", async () => {
  const client = new Cluster([cluster().url]);
  try {
    const store = redisStore(client, { prefix: `${tableName()}:` });
    await markAll(store, idsOf("a"));
    assert.deepEqual(await claimAll(store, [...idsOf("a"), ...idsOf("b")]), {
      done: 50,
      claimed: 50,
    });
  } finally {
    await client.quit();
  }
}, { ignore });

for (const { name, ignore, open } of await clientsOfFile()) {
  const on = (behaviour: string, body: (store: SqlStore, table: string) => Promise<void>): void =>
    test(`sqlStore() over ${name} ${behaviour}`, async () => {
      const { executor, close } = await open();
      const table = tableName();
      try {
        const store = sqlStore(executor, { table });
        await store.migrate();
        await body(store, table);
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await close();
      }
    }, { ignore });

  on(
    "writes fifty claims at once, and fifty marks, except over a wrapped executor",
    async (store, table) => {
      let writes = 0;
      for (const method of ["query", "execute"] as const) {
        const run = store.executor[method];
        Reflect.set(store.executor, method, (sql: string, values: string[]) => {
          if (sql.startsWith("INSERT")) writes++;
          return run(sql, values);
        });
      }
      const counts = await claimAll(store, idsOf("a"));
      await markAll(store, idsOf("a"));
      assert.deepEqual({ counts, writes }, { counts: { claimed: 50 }, writes: 2 });
      await markAll(sqlStore({ ...store.executor }, { table }), idsOf("b"));
      assert.equal(writes, 52);
    },
  );

  // SQLite has neither lengths nor locks on rows.
  if (name.includes("sqlite")) continue;
  on("fails only the id that its table cannot hold", async (store, table) => {
    const change = store.executor.dialect === "mysql"
      ? "MODIFY message_id"
      : "ALTER message_id TYPE";
    await store.executor.execute(`ALTER TABLE ${table} ${change} VARCHAR(36)`);
    assert.deepEqual(await claimAll(store, ["a", "x".repeat(37), "z"]), { claimed: 2, badId: 1 });
  });

  on("claims the other ids while a transaction has locked one", async (store) => {
    await store.claim("locked", "owner", LONG_MS);
    const { waiting } = await store.executor.transaction(async (tx) => {
      await store.complete(tx, "locked", "owner", 0);
      const waiting = claimAll(store, ["locked"]);
      assert.deepEqual(await claimAll(store, ["a", "z"]), { claimed: 2 });
      return { waiting };
    });
    assert.deepEqual(await waiting, { done: 1 });
  });

  on("marks the other ids while a transaction has locked one", async (store) => {
    for (const id of ["a", "locked", "z"]) await store.claim(id, "owner", LONG_MS);
    const { waiting } = await store.executor.transaction(async (tx) => {
      await store.complete(tx, "locked", "owner", 0);
      const waiting = markAll(store, ["locked"]);
      await markAll(store, ["a", "z", "unclaimed"]);
      return { waiting };
    });
    await waiting;
    assert.deepEqual(await claimAll(store, ["a", "locked", "z", "unclaimed"]), { done: 4 });
  });

  if (name.includes("mysql")) continue;
  for (const type of ["text", "char(36)"]) {
    on(`claims without scanning a table of ${type} ids that has grown`, async (store, table) => {
      if (store.executor.dialect !== "postgres") return;
      await store.executor.execute(`ALTER TABLE ${table} ALTER message_id TYPE ${type}`);
      await store.remember("first");
      await store.executor.execute(`ANALYZE ${table}`);
      // One connection keeps the plans, and counts the scans.
      await store.executor.transaction(async (tx) => {
        const inside = sqlStore(registerBuiltIn(() => true, { ...store.executor, ...tx }), {
          table,
        });
        const scans = () =>
          tx.query("SELECT seq_scan FROM pg_stat_xact_user_tables WHERE relname = ?", [table]);
        for (let n = 0; n < 10; n++) await claimAll(inside, [`x${n}`, `y${n}`]);
        await tx.execute(
          `INSERT INTO ${table} (message_id, created_at) SELECT n, now() FROM generate_series(1, 20000) n`,
        );
        const before = await scans();
        const counts = await claimAll(inside, idsOf("a"));
        assert.deepEqual({ counts, scans: await scans() }, {
          counts: { claimed: 50 },
          scans: before,
        });
      });
    });
  }
}

test("a clock that has only sleep() decides when a wait is over", async () => {
  const slept: number[] = [];
  const wait = createWait(
    { sleep: (ms) => (slept.push(ms), systemClock.sleep(0)) } as typeof systemClock,
  );
  const isInTime = await wait(2_000, new Promise(() => {}));
  assert.deepEqual({ isInTime, slept }, { isInTime: false, slept: [2_000] });
});

test("fifty waits share one timer, which ends with the last of them", async () => {
  const timers: (AbortSignal | undefined)[] = [];
  const wait = createWait({
    ...systemClock,
    sleep: (ms, signal) => (timers.push(signal), systemClock.sleep(ms, signal)),
  });
  const answer = Promise.withResolvers<void>();
  const waits = idsOf("a").map(() => wait(LONG_MS, answer.promise));
  answer.resolve();
  await Promise.all(waits);
  assert.deepEqual({ timers: timers.length, ended: timers[0]?.aborted }, {
    timers: 1,
    ended: true,
  });
});
