/**
 * Tests the Redis companion store (`transports/redis/companion/`) on a cluster and behind Sentinel,
 * and the SQL store (`features/companion/sql/`) on PostgreSQL, MySQL and MariaDB.
 *
 * A _timer_ is a delayed message in the store, and a _claim_ leases the timers that are due.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { createStore } from "../../../transports/redis/companion/companion.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  RespClient,
  startProxy,
  startRedis,
  startRedisSentinel,
  startSql,
} from "../../fixtures/brokers/mod.ts";
import { absentPgbouncer, startPgbouncer } from "../../fixtures/brokers/pgbouncer.ts";
import { CLIENT_OPENERS, clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { clientOf } from "../../transports/redis/harness.ts";
import { sqlStore, testSqlStore } from "./store_sql_suite.ts";
import { claimOf, NEVER_ABORTED, testStore, timer } from "./store_suite.ts";

const ignore = await absentRedis({ cluster: true });
const cluster = brokerOfFile(ignore, () => startRedis({ cluster: true }));

for (const client of ["own", "node-redis"] as const) {
  testStore(`Redis Cluster, ${client}`, () => {
    const { given, close } = clientOf({ broker: cluster(), client, cluster: true, layout: "zset" });
    const keyPrefix = crypto.randomUUID();
    return { newStore: () => createStore({ ...given, keyPrefix }).store, close };
  }, { ignore });
}

async function queryRedis(port: number, command: string, argument: string): Promise<string> {
  const client = await RespClient.connect(port);
  try {
    return await client.text(command, argument);
  } finally {
    await client.close();
  }
}

test(
  "with Sentinel and `minReplicas`, put() finds the master and waits for the replica",
  async () => {
    const { port, name, master, replica, stop } = await startRedisSentinel();
    const clientOptions = { sentinels: [{ host: "127.0.0.1", port }], name };
    const { store } = createStore({ clientOptions, minReplicas: 1 });
    try {
      await eventually(() => store.put([timer("a")], NEVER_ABORTED));
      assert.equal((await store.count("q", NEVER_ABORTED)).count, 1);

      // The store has sent `WAIT`, so the replica already has the timer.
      assert.match(await queryRedis(master.port, "INFO", "commandstats"), /cmdstat_wait:/);
      assert.equal(await queryRedis(replica.port, "EXISTS", "{bq:companion}:timers"), "1");
    } finally {
      await store.close();
      await stop();
    }
  },
  { ignore },
);

test(
  "behind PgBouncer in transaction mode, 30 stores count the timers of 50 queues, and claim each once",
  async () => {
    const database = await startSql("postgres");
    const pooler = await startPgbouncer(database);
    const clients = Array.from({ length: 30 }, () => CLIENT_OPENERS.pg(pooler.url));
    const table = tableName();
    try {
      const stores = clients.map(({ executor }) => sqlStore(executor, table));
      const queues = Array.from({ length: 50 }, (_, index) => `q${index}`);
      await stores[0]!.put(queues.map((queue) => timer(queue, { queue })), NEVER_ABORTED);

      const claimed = await Promise.all(stores.map(async (store) => {
        const counts = await store.countEach(queues, NEVER_ABORTED, 100);
        assert.deepEqual(counts.map(({ count }) => count), Array(50).fill(1));
        return (await store.claim(claimOf({ queues }), NEVER_ABORTED)).timers.map(({ id }) => id);
      }));
      assert.deepEqual(claimed.flat().sort(), queues.toSorted());
    } finally {
      await Promise.all(clients.map(({ close }) => close()));
      await pooler.stop();
      await database.stop();
    }
  },
  { ignore: await absentSql("postgres") || await absentPgbouncer() },
);

for (const { name, ignore, url, open } of await clientsOfFile()) {
  if (url === undefined) continue;
  testSqlStore(name, open, { ignore });

  test(
    `companion store, ${name}: claim() skips the timers that a hanging claim has locked`,
    async () => {
      const { executor, close } = await open();
      const table = tableName();
      const locked = Promise.withResolvers<void>();
      const mayCommit = Promise.withResolvers<void>();
      const transaction: typeof executor.transaction = (work) =>
        executor.transaction(async (tx) => {
          const result = await work(tx);
          locked.resolve();
          return await mayCommit.promise.then(() => result);
        });
      try {
        const store = sqlStore(executor, table);
        await store.put([..."abcde"].map((id) => timer(id)), NEVER_ABORTED);
        const claim = claimOf({ max: 2 });
        const hanging = sqlStore({ ...executor, transaction }, table).claim(claim, NEVER_ABORTED);
        await locked.promise;

        const { timers } = await store.claim(claim, NEVER_ABORTED);
        assert.deepEqual(timers.map(({ id }) => id), ["c", "d"]);

        mayCommit.resolve();
        assert.deepEqual((await hanging).timers.map(({ id }) => id), ["a", "b"]);
      } finally {
        mayCommit.resolve();
        await close();
      }
    },
    { ignore },
  );

  test(
    `companion store, ${name}: put() fails in an outage, and is uncertain if the reply to its commit is lost`,
    async () => {
      const proxiedUrl = new URL(url());
      const proxy = await startProxy(Number(proxiedUrl.port));
      proxiedUrl.port = `${proxy.port}`;
      const clientName = name.split(" ")[0] as keyof typeof CLIENT_OPENERS;
      const { executor, close } = CLIENT_OPENERS[clientName](proxiedUrl.href);
      const store = sqlStore(executor, tableName());
      try {
        // The database is unreachable, so "a" is certainly not stored.
        proxy.refuse();
        await assert.rejects(
          store.put([timer("a")], AbortSignal.timeout(500)),
          (error: { code?: unknown }) => error.code !== "publish_uncertain",
        );

        // The database is back, but the reply to the commit is lost, so "b" may be stored.
        proxy.resume();
        await eventually(() => store.count("q", NEVER_ABORTED));
        const cut = proxy.cutAnswer({
          // On MySQL, an earlier statement of the transaction sets `autocommit`.
          request: (bytes) => /(?<!auto)commit/i.test(new TextDecoder().decode(bytes)),
        });
        await assert.rejects(store.put([timer("b")], NEVER_ABORTED), { code: "publish_uncertain" });
        await cut;
        await eventually(async () => {
          const { count } = await store.count("q", NEVER_ABORTED);
          assert.ok(count <= 1, `the store has ${count} timers`);
          assert.equal(await store.cancel("a", NEVER_ABORTED), false);
        });
      } finally {
        await close();
        await proxy.close();
      }
    },
    { ignore, sanitize: false },
  );
}
