/**
 * Tests that concurrent messages share an idempotency store's calls, but not their failures
 * (`batches.ts`, `redis_batches.ts` and `sql_batches.ts` in `features/idempotency/`), and that they
 * share one timer (`options.ts`).
 *
 * A _claim_ records that a message is being handled, and a _mark_ records that it is done.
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
import { resolveOptions } from "../../../features/idempotency/options.ts";
import { registerBuiltIn } from "../../../internal/sql/executor.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

const LONG_MS = 60_000;
const fiftyIds = (prefix: string): string[] => Array.from({ length: 50 }, (_, n) => prefix + n);
const markAll = (store: ClaimingStore, ids: string[]) =>
  Promise.all(ids.map((id) => store.remember(id)));

/**
 * Claims the ids concurrently, and counts the outcomes by kind. A rejection counts as `badId` if
 * the store blames the message, and otherwise as `failed`.
 */
async function claimAll(store: ClaimingStore, ids: string[]): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  const results = await Promise.allSettled(ids.map((id) => store.claim(id, "t", LONG_MS)));
  for (const result of results) {
    let kind: string;
    if (result.status === "fulfilled") kind = result.value.kind;
    else kind = isMessageFault(result.reason) ? "badId" : "failed";
    counts[kind] = (counts[kind] ?? 0) + 1;
  }
  return counts;
}

test("a claim sends its batch early only while fewer than `maxEarlyCalls` calls are in flight", async () => {
  const sent: string[] = [];
  const answer = Promise.withResolvers<void>();
  const maxEarlyCalls = 2;
  const add = createBatcher(() => true, async (writes) => {
    sent.push(writes.map(({ key }) => key).join(""));
    await answer.promise;
    return writes.map(({ key }) => key);
  }, maxEarlyCalls);
  const results: Promise<string | undefined>[] = [];
  // Lowercase keys are marks, and uppercase keys are claims.
  for (const [mark, claim] of ["aA", "bB", "cC", "dD"]) {
    results.push(add({ key: mark!, token: null, ms: 1 }), add({ key: claim!, token: "t", ms: 1 }));
    // Let microtasks run, without ending the event-loop turn.
    for (let microtask = 0; microtask < 10; microtask++) await undefined;
  }
  assert.deepEqual(sent, ["aA", "bB"]);

  // The remaining writes share one call at the end of the turn.
  answer.resolve();
  assert.equal((await Promise.all(results)).join(""), "aAbBcCdD");
  assert.deepEqual(sent, ["aA", "bB", "cCdD"]);
});

const ignore = await absentRedis();
const server = brokerOfFile(ignore, () => startRedis({ own: true }));

test(
  "redisStore() sends a batch as one script with its usual permissions, and fails only a bad id",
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
      client.stream.write = (command: string) => {
        calls++;
        return write(command);
      };
      const store = redisStore(client, { prefix: "ok:" });
      await markAll(store, fiftyIds("first"));

      calls = 0;
      const [counts] = await Promise.all([claimAll(store, fiftyIds("a")), store.remember("m")]);
      assert.deepEqual(counts, { claimed: 50 });
      assert.equal(calls, 1);
      assert.equal(await client.get("ok:m"), "1");
      assert.equal(await client.get("ok:a0"), "claim:t");

      // The key of "list" has the wrong type, and the key of "Denied" is outside the ACL pattern.
      assert.deepEqual(await claimAll(store, ["b", "list", "c"]), { claimed: 2, badId: 1 });
      assert.deepEqual(await claimAll(store, ["d", "Denied", "e"]), { claimed: 2, failed: 1 });
    } finally {
      await client.quit();
    }
  },
  { ignore },
);

test(
  "redisStore() writes each key to its own shard behind a proxy that routes by the first key",
  async () => {
    const shards = [1, 2].map((db) => new Redis(server().port, "127.0.0.1", { db }));
    const call = (name: string, ...args: string[]) => {
      const firstKey = args[name === "EVAL" ? 2 : 0]!;
      const shard = shards[Number(firstKey.at(-1)) % 2]!;
      return shard.call(name, ...args);
    };
    // To the store, this looks like an ordinary ioredis client with no proxy behind it.
    const proxy = { call, callBuffer: call, silentEmit() {} };
    try {
      const store = redisStore(proxy);
      await markAll(store, fiftyIds("a"));
      assert.deepEqual(await claimAll(store, fiftyIds("a")), { done: 50 });
    } finally {
      for (const shard of shards) await shard.quit();
    }
  },
  { ignore },
);

const cluster = brokerOfFile(ignore, () => startRedis({ cluster: true }));

test("redisStore() claims and marks many ids concurrently on a cluster", async () => {
  const client = new Cluster([cluster().url]);
  try {
    const store = redisStore(client, { prefix: `${tableName()}:` });
    await markAll(store, fiftyIds("a"));
    assert.deepEqual(await claimAll(store, [...fiftyIds("a"), ...fiftyIds("b")]), {
      done: 50,
      claimed: 50,
    });
  } finally {
    await client.quit();
  }
}, { ignore });

for (const { name, ignore, open } of await clientsOfFile()) {
  const sqlTest = (
    behaviour: string,
    body: (store: SqlStore, table: string) => Promise<void>,
  ): void =>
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

  sqlTest(
    "writes fifty claims or marks in one INSERT, unless the executor is wrapped",
    async (store, table) => {
      let writes = 0;
      for (const method of ["query", "execute"] as const) {
        const run = store.executor[method];
        Reflect.set(store.executor, method, (sql: string, values: string[]) => {
          if (sql.startsWith("INSERT")) writes++;
          return run(sql, values);
        });
      }
      const counts = await claimAll(store, fiftyIds("a"));
      await markAll(store, fiftyIds("a"));
      assert.deepEqual(counts, { claimed: 50 });
      assert.equal(writes, 2);

      // A copy of the executor counts as wrapped, so it adds one INSERT for each of the 50 marks.
      await markAll(sqlStore({ ...store.executor }, { table }), fiftyIds("b"));
      assert.equal(writes, 52);
    },
  );

  // SQLite has neither column length limits nor row locks.
  if (name.includes("sqlite")) continue;
  sqlTest("fails only the claim whose id is too long for the column", async (store, table) => {
    const change = store.executor.dialect === "mysql"
      ? "MODIFY message_id"
      : "ALTER message_id TYPE";
    await store.executor.execute(`ALTER TABLE ${table} ${change} VARCHAR(36)`);
    assert.deepEqual(await claimAll(store, ["a", "x".repeat(37), "z"]), { claimed: 2, badId: 1 });
  });

  sqlTest("claims the other ids while a transaction has locked one", async (store) => {
    await store.claim("locked", "owner", LONG_MS);
    const { waiting } = await store.executor.transaction(async (tx) => {
      await store.complete(tx, "locked", "owner", 0);
      const waiting = claimAll(store, ["locked"]);
      assert.deepEqual(await claimAll(store, ["a", "z"]), { claimed: 2 });
      // Wrap the promise, or the transaction would wait for the claim that it blocks.
      return { waiting };
    });
    assert.deepEqual(await waiting, { done: 1 });
  });

  sqlTest("marks the other ids while a transaction has locked one", async (store) => {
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
    sqlTest(
      `claims without scanning a table of ${type} ids that has grown`,
      async (store, table) => {
        if (store.executor.dialect !== "postgres") return;
        await store.executor.execute(`ALTER TABLE ${table} ALTER message_id TYPE ${type}`);
        await store.remember("first");
        await store.executor.execute(`ANALYZE ${table}`);
        // Use a transaction, because query plans and scan counts belong to one connection.
        await store.executor.transaction(async (tx) => {
          const storeInTransaction = sqlStore(
            registerBuiltIn(() => true, { ...store.executor, ...tx }),
            {
              table,
            },
          );
          const countScans = () =>
            tx.query("SELECT seq_scan FROM pg_stat_xact_user_tables WHERE relname = ?", [table]);

          // Let the server plan the statement while the table is small, and then grow the table.
          for (let n = 0; n < 10; n++) await claimAll(storeInTransaction, [`x${n}`, `y${n}`]);
          await tx.execute(
            `INSERT INTO ${table} (message_id, created_at) SELECT n, now() FROM generate_series(1, 20000) n`,
          );

          const scansBefore = await countScans();
          assert.deepEqual(await claimAll(storeInTransaction, fiftyIds("a")), { claimed: 50 });
          assert.deepEqual(await countScans(), scansBefore);
        });
      },
    );
  }
}

test("with a clock that has only sleep(), a wait times out when that sleep resolves", async () => {
  const slept: number[] = [];
  const sleep = (ms: number) => {
    slept.push(ms);
    return systemClock.sleep(0);
  };
  const { wait } = resolveOptions({ clock: { sleep } as typeof systemClock });
  const didSettleInTime = await wait(2_000, new Promise(() => {}));
  assert.equal(didSettleInTime, false);
  assert.deepEqual(slept, [2_000]);
});

test("fifty waits share one timer, which is aborted when the last wait finishes", async () => {
  const timerSignals: (AbortSignal | undefined)[] = [];
  const { wait } = resolveOptions({
    clock: {
      ...systemClock,
      sleep(ms, signal) {
        timerSignals.push(signal);
        return systemClock.sleep(ms, signal);
      },
    },
  });
  const answer = Promise.withResolvers<void>();
  const lastAnswer = Promise.withResolvers<void>();
  const waits = Array.from({ length: 49 }, () => wait(LONG_MS, answer.promise));
  const lastWait = wait(LONG_MS, lastAnswer.promise);
  answer.resolve();
  await Promise.all(waits);
  assert.equal(timerSignals[0]?.aborted, false);

  lastAnswer.resolve();
  await lastWait;
  assert.equal(timerSignals.length, 1);
  assert.equal(timerSignals[0]?.aborted, true);
});
