/**
 * Tests `rateLimit: { shared: true }`, which counts in the companion (`rateLimits()` of its store),
 * with pushed messages and with restricted users.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, RateLimitError } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { type Companion, memoryCompanion, sqlCompanion } from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
import { receiveMessages } from "@bq/core/webhook";
import { redisCompanion } from "@bq/redis";
import { redisHttpCompanion } from "@bq/redis/http";
import { Redis } from "ioredis";
import { createStore } from "../../../transports/redis/companion/companion.ts";
import { absentRedis, brokerOfFile, startProxy, startRedis } from "../../fixtures/brokers/mod.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { CLIENT_OPENERS, clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withBridge } from "../../transports/redis/http_bridge.ts";

const URN = "urn:babel:contacts:sync";
const HOUR_MS = 3_600_000;
const LIMIT = { max: 2, perMs: HOUR_MS, shared: true } as const;
/** The rules of `docs/reference/companion.md`, which do not allow `TIME`. */
const ACL_RULES = "on >secret ~{bq:companion}:* +@read +@write +@scripting +echo +info +wait";

const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true }));
const databases = await clientsOfFile();

/** Pushes each message to a new client, as in a serverless function. Returns the statuses. */
async function pushToNewClients(
  newCompanion: () => Companion,
  messages: readonly { throttled?: true }[],
): Promise<string[]> {
  const queue = crypto.randomUUID();
  const statuses: string[] = [];
  for (const data of messages) {
    const companion = newCompanion();
    const bq = new BabelQueue(memory(), { queue, companion, rateLimit: LIMIT, onEvent() {} });
    bq.handle(URN, ({ throttled }) => {
      if (throttled) throw new RateLimitError(HOUR_MS);
    });
    const body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, data, { queue }));
    const [result] = await receiveMessages(bq, [{ body }]).finally(() => bq.close());
    statuses.push(result!.status);
  }
  return statuses;
}

async function assertLimitAndPauseAreShared(newCompanion: () => Companion): Promise<void> {
  assert.deepEqual(await pushToNewClients(newCompanion, [{}, {}, {}]), ["done", "done", "retry"]);
  // The limit has room for the second message, so only the pause defers it.
  const statuses = await pushToNewClients(newCompanion, [{ throttled: true }, {}]);
  assert.deepEqual(statuses, ["retry", "retry"]);
}

/** Creates a Redis user, and returns its URL. */
async function createRedisUser(rules: string): Promise<string> {
  const [admin, user] = [new Redis(redis().url), tableName()];
  await admin.call("ACL", "SETUSER", user, ...rules.split(" ")).finally(() => admin.disconnect());
  return `redis://${user}:secret@127.0.0.1:${redis().port}`;
}

test("webhooks share a limit and its pause in memory", () => {
  const companion = memoryCompanion();
  return assertLimitAndPauseAreShared(() => companion);
});

test("webhooks share a limit and its pause as the documented Redis user", async () => {
  const url = await createRedisUser(ACL_RULES);
  await assertLimitAndPauseAreShared(() => redisCompanion(url));
}, { ignore: noRedis });

test(
  "webhooks share a limit and its pause in Redis over HTTP",
  () =>
    withBridge(
      redis().port,
      ({ url, token }) =>
        assertLimitAndPauseAreShared(() => redisHttpCompanion({ url, credentials: { token } })),
    ),
  { ignore: noRedis },
);

for (const { name, ignore, open } of databases) {
  test(`webhooks share a limit and its pause with ${name}`, async () => {
    const [{ executor, close }, table] = [await open(), tableName()];
    await assertLimitAndPauseAreShared(() => sqlCompanion(executor, { table })).finally(close);
  }, { ignore });
}

test("a RateLimitError in one worker pauses another until its end, by the clients' clock", async () => {
  const [clock, companion] = [fakeClock(), memoryCompanion()];
  const rateLimit = { max: 100, perMs: 1_000, shared: true } as const;
  const [first, second] = [0, 1].map(() =>
    new BabelQueue(memory(), { clock, companion, rateLimit, onEvent() {} })
  ) as [BabelQueue, BabelQueue];
  const handled = Promise.withResolvers<number>();
  first.handle(URN, () => Promise.reject(new RateLimitError(30_000)));
  second.handle(URN, () => handled.resolve(clock.elapsed()));
  try {
    await first.publish(URN, {});
    void first.run();
    await clock.advance(1_000);
    await first.close();
    await second.publish(URN, {});
    void second.run();

    const atMs = await advanceUntilSettled(handled.promise, clock);
    assert.ok(atMs >= 30_000 && atMs < 31_000, `handled after ${atMs} ms`);
  } finally {
    await Promise.all([first.close(), second.close()]);
  }
});

test("without PEXPIRETIME, as on Redis 6, the error asks for +time, which cures it", async () => {
  const take = async (rules: string): Promise<number> => {
    const { store } = createStore(await createRedisUser(`${ACL_RULES} ${rules}`));
    const grant = store.rateLimits().take(tableName(), { count: 1, max: 1, perMs: HOUR_MS });
    return (await grant.finally(() => store.close())).taken;
  };
  await assert.rejects(take("-pexpiretime"), /add \+time/);
  assert.equal(await take("-pexpiretime +time"), 1);
}, { ignore: noRedis });

test("a window in Redis has no expiry, so that a full server cannot evict it", async () => {
  const [admin, { store }] = [
    new Redis(redis().url),
    createStore(await createRedisUser(ACL_RULES)),
  ];
  const name = tableName();
  const take = (count: number) => store.rateLimits().take(name, { count, max: 2, perMs: HOUR_MS });
  try {
    // Release 0.19.0 stores the same fields, but with an expiry.
    const key = `{bq:companion}:rate:${name}`;
    await admin.hset(key, { first: 1, last: 1, used: 1, 1: `${Date.now() + HOUR_MS} 1` });
    await admin.pexpire(key, HOUR_MS);
    for (const [count, taken] of [[2, 1], [0, 0], [1, 0]] as const) {
      assert.equal((await take(count)).taken, taken);
      assert.equal(await admin.pttl(key), -1);
    }
  } finally {
    admin.disconnect();
    await store.close();
  }
}, { ignore: noRedis });

test("ended windows in Redis are deleted, apart from one that 0.19.0 has renewed", async () => {
  const [admin, { store }] = [
    new Redis(redis().url),
    createStore(await createRedisUser(ACL_RULES)),
  ];
  const prefix = tableName();
  const take = (name: string, perMs: number) =>
    store.rateLimits().take(`${prefix}/${name}`, { count: 1, max: 1, perMs });
  const keyOf = (name: string): string => `{bq:companion}:rate:${prefix}/${name}`;
  try {
    await take("renewed", 1);
    await admin.pexpire(keyOf("renewed"), HOUR_MS);
    await take("running", HOUR_MS);
    for (let n = 0; n < 100; n++) await take(`ended-${n}`, 1);
    await eventually(async () => {
      await take(crypto.randomUUID(), HOUR_MS);
      assert.ok((await admin.keys(keyOf("ended-*"))).length < 10);
    });
    assert.equal(await admin.exists(keyOf("renewed"), keyOf("running")), 2);
  } finally {
    admin.disconnect();
    await store.close();
  }
}, { ignore: noRedis });

test("a pause times out by the client's clock while Redis is unreachable", async () => {
  const [proxy, clock] = [await startProxy(redis().port), fakeClock()];
  proxy.refuse();
  const { store } = createStore(`redis://127.0.0.1:${proxy.port}`);
  try {
    const pause = store.rateLimits(clock).pause!("a", HOUR_MS);
    await assert.rejects(advanceUntilSettled(pause, clock), { code: "connection" });
    assert.ok(clock.elapsed() >= 5_000, `it failed after ${clock.elapsed()} ms`);
  } finally {
    await store.close();
    await proxy.close();
  }
}, { ignore: noRedis });

for (const { name, ignore, url, open } of databases) {
  if (name !== "pg" && name !== "mysql2") continue;

  test(
    `${name}: a user who may not create tables needs the rates table only for a shared limit`,
    async () => {
      const [owner, table] = [await open(), tableName()];
      const migrateAsOwner = () => sqlCompanion(owner.executor, { table }).migrate();
      const grant = (suffix: string) =>
        owner.executor.execute(
          `GRANT SELECT, INSERT, UPDATE, DELETE ON ${table}_${suffix} TO ${table}`,
        );
      // These are the tables of release 0.18.0.
      await migrateAsOwner();
      await owner.executor.execute(`DROP TABLE ${table}_rates`);
      await owner.executor.execute(
        `CREATE USER ${table} ${name === "pg" ? "PASSWORD" : "IDENTIFIED BY"} 'secret'`,
      );
      if (name === "pg") await owner.executor.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC");
      for (const suffix of ["timers", "workers", "minutes", "pauses", "counters"]) {
        await grant(suffix);
      }
      const userUrl = Object.assign(new URL(url!()), { username: table, password: "secret" });
      const user = CLIENT_OPENERS[name](userUrl.href);
      const companion = sqlCompanion(user.executor, { table });
      const failures: string[] = [];
      const bq = new BabelQueue(memory(), {
        companion,
        onEvent(event) {
          if (event.type === "rateLimitStoreFailed") failures.push(event.error.message);
        },
      });
      let runs = 0;
      bq.handle(URN, () => void runs++);
      try {
        await companion.migrate();
        assert.equal(
          await bq.cancel(await bq.publish(URN, {}, { delayMs: HOUR_MS, cancelable: true })),
          true,
        );

        await bq.publish(URN, {});
        void bq.run({ rateLimit: LIMIT });
        await eventually(() => failures.length > 0);
        assert.match(failures[0]!, /_rates'.*call migrate\(\) on the companion as a user who may/);
        assert.equal(runs, 0);

        await migrateAsOwner();
        await grant("rates");
        await eventually(() => runs === 1);
      } finally {
        await bq.close();
        await Promise.all([user.close(), owner.close()]);
      }
    },
    { ignore },
  );
}

test(
  "a user who may run TIME needs no other write commands for a limit's first use than for a later one",
  async () => {
    const { store } = createStore(await createRedisUser(`${ACL_RULES} -hsetnx -pexpire +time`));
    const name = tableName();
    const take = async (): Promise<number> =>
      (await store.rateLimits().take(name, { count: 1, max: 1, perMs: HOUR_MS })).taken;
    try {
      assert.deepEqual([await take(), await take()], [1, 0]);
    } finally {
      await store.close();
    }
  },
  { ignore: noRedis },
);
