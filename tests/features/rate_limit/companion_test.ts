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
import { type FakeClock, fakeClock } from "@bq/core/testing";
import type { RateLimitStore } from "@bq/core/types";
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
const ONE_PER_HOUR = { count: 1, max: 1, perMs: HOUR_MS };
/** The prefix of a window's key in Redis. */
const RATE = "{bq:companion}:rate:";
/** The sorted set in which release 0.20.0 lists its windows. */
const RATE_ENDS = "{bq:companion}:rate_ends";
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

test(
  "a window without a key has no expiry in Redis, so that a full server cannot evict it",
  async () => {
    const [admin, { store }] = [
      new Redis(redis().url),
      createStore(await createRedisUser(ACL_RULES)),
    ];
    const name = `${tableName()}/${HOUR_MS}`;
    const take = (count: number) =>
      store.rateLimits().take(name, { count, max: 2, perMs: HOUR_MS });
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
  },
  { ignore: noRedis },
);

/** Runs `body` with a store of the documented Redis user. It starts and leaves the server empty. */
async function withRedisLimits(
  body: (limits: RateLimitStore, admin: Redis, clock: FakeClock) => Promise<void>,
): Promise<void> {
  const [admin, clock] = [new Redis(redis().url), fakeClock()];
  const { store } = createStore(await createRedisUser(ACL_RULES));
  try {
    await admin.flushall();
    await body(store.rateLimits(clock), admin, clock);
  } finally {
    await store.close();
    await admin.flushall().finally(() => admin.quit());
  }
}

test(
  "a worker's limit without a key has a permanent window, even if its name looks like it has one",
  () =>
    withRedisLimits(async (_, admin) => {
      const companion = redisCompanion(redis().url);
      const bq = new BabelQueue(memory(), { companion, rateLimit: { ...LIMIT, name: "api/2" } });
      bq.handle(URN, () => {});
      await bq.publish(URN, {});
      await bq.consume().finally(() => bq.close());

      assert.equal(await admin.pttl(`${RATE}memory:api/2/${HOUR_MS}`), -1);
    }),
  { ignore: noRedis },
);

/** Stores a window with one start as release 0.20.0 does: without an expiry, and listed. */
async function storeListedWindow(admin: Redis, name: string, endsAtMs: number): Promise<void> {
  await admin.hset(RATE + name, { first: 1, last: 1, used: 1, paused: 0, 1: `${endsAtMs} 1` });
  await admin.zadd(RATE_ENDS, endsAtMs, name);
}

const EXPIRING_WINDOWS = [
  { what: "a key", key: "ann@example.com" },
  { what: "a key that looks like a period", key: `${HOUR_MS}` },
  { what: "an empty key", key: "" },
  { what: "a key so long that the name is a digest", key: "x".repeat(600) },
];

for (const { what, key } of EXPIRING_WINDOWS) {
  test(
    `a window with ${what} expires when it ends, and leaves no other trace`,
    () =>
      withRedisLimits(async (limits, admin) => {
        await limits.take(`mails/${HOUR_MS}/${key}`, ONE_PER_HOUR);

        const keys = await admin.keys("*");
        assert.equal(keys.length, 1);
        const [endsAtMs] = (await admin.hget(keys[0]!, "1"))!.split(" ");
        assert.equal(await admin.pexpiretime(keys[0]!), Number(endsAtMs));
      }),
    { ignore: noRedis },
  );
}

test(
  "a refused step gives the keyed windows of 0.20.0 their ends, and empties its list",
  () =>
    withRedisLimits(async (limits, admin) => {
      const [ended, later] = [Date.now() - 1_000, Date.now() + 5 * HOUR_MS];
      const limit = `mails/${HOUR_MS}`;
      // These are more windows than one call sweeps.
      for (let n = 0; n < 450; n++) await storeListedWindow(admin, `${limit}/ended-${n}`, ended);
      await storeListedWindow(admin, limit, ended);
      await storeListedWindow(admin, `${limit}/full`, later);
      await storeListedWindow(admin, `${limit}/renewed`, ended);
      await admin.pexpireat(`${RATE}${limit}/renewed`, later);

      assert.equal((await limits.take(`${limit}/full`, ONE_PER_HOUR)).taken, 0);
      await eventually(async () => await admin.exists(RATE_ENDS) === 0);

      const expiries: Record<string, number> = {};
      for (const key of await admin.keys("*")) expiries[key] = await admin.pexpiretime(key);
      assert.deepEqual(expiries, {
        [RATE + limit]: -1,
        [`${RATE}${limit}/full`]: later,
        [`${RATE}${limit}/renewed`]: later,
      });
    }),
  { ignore: noRedis },
);

test(
  "the list of 0.20.0 is swept once a minute, but a renewed permanent window leaves it immediately",
  () =>
    withRedisLimits(async (limits, admin, clock) => {
      const limit = `mails/${HOUR_MS}`;
      const ended = Date.now() - 1_000;
      const isListEmpty = async () => await admin.exists(RATE_ENDS) === 0;
      await storeListedWindow(admin, `${limit}/ann`, ended);
      await limits.take("other/1", ONE_PER_HOUR);
      await eventually(isListEmpty);

      // A worker of 0.20.0 is still running. It would delete a listed window whose end has passed.
      await storeListedWindow(admin, limit, ended);
      await storeListedWindow(admin, `${limit}/bob`, ended);
      await clock.advance(59_000);
      // A sweep would share the steps' connection, and so finish before the third step does.
      for (let step = 0; step < 3; step++) await limits.take(limit, ONE_PER_HOUR);
      assert.deepEqual(await admin.zrange(RATE_ENDS, "0", "-1"), [`${limit}/bob`]);

      await clock.advance(1_000);
      await limits.take(limit, ONE_PER_HOUR);
      await eventually(isListEmpty);
    }),
  { ignore: noRedis },
);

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
