/**
 * Tests `concurrency.shared` (`features/companion/limits/`) on every companion store, with three
 * clients. `tests/fixtures/shared_caps.ts` has the steps. A cap that is in use has a _record_ in the
 * store, which the last worker to need it must remove.
 *
 * @module
 * @level short
 */

import { memory, MemoryStore } from "@bq/core";
import {
  type CompanionStore,
  defineCompanion,
  MemoryCompanionStore,
  sqlCompanion,
} from "@bq/core/companion";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { createStore } from "../../../transports/redis/companion/companion.ts";
import { HttpCompanionStore } from "../../../transports/redis/http/store.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { CLIENT_OPENERS, clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { assertCapsAreShared } from "../../fixtures/shared_caps.ts";
import { withBridge } from "../../transports/redis/http_bridge.ts";
import { sqlStore } from "./store_sql_suite.ts";
import { NEVER_ABORTED } from "./store_suite.ts";

const TITLE = "three clients keep to their shared caps, and leave no record";
/** The rules of `docs/reference/companion.md`. */
const ACL_RULES = "on >secret ~{bq:companion}:* +@read +@write +@scripting +echo +info +wait";

const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true }));

/** Gives each client its own store object, and reads the records through another. */
async function assertCapsLeaveNoRecord(newStore: () => CompanionStore): Promise<void> {
  const [observer, messages] = [newStore(), new MemoryStore()];
  const countRecords = async (): Promise<number> => {
    const queues = await observer.queues(NEVER_ABORTED);
    const counts = await Promise.all(queues.map((queue) => observer.count(queue, NEVER_ABORTED)));
    return counts.reduce((sum, { count }) => sum + count, 0);
  };
  try {
    await assertCapsAreShared({
      queue: "reports",
      newTransport: () => memory({ store: messages }),
      newCompanion: () => defineCompanion(newStore()),
      // At least the total cap and the cap of the first tenant are in use.
      async whileWaiting(): Promise<void> {
        const count = await countRecords();
        assert.ok(count >= 2, `the store has ${count} records`);
      },
      whenIdle: () => eventually(async () => assert.equal(await countRecords(), 0)),
    });
    assert.equal(await countRecords(), 0);
  } finally {
    await observer.close?.();
  }
}

test(`memory: ${TITLE}`, () => {
  const store = new MemoryCompanionStore();
  return assertCapsLeaveNoRecord(() => store);
});

test(`Redis, as the documented user: ${TITLE}`, async () => {
  const admin = new Redis(redis().url);
  await admin.call("ACL", "SETUSER", "worker", ...ACL_RULES.split(" "))
    .finally(() => admin.disconnect());
  await assertCapsLeaveNoRecord(() =>
    createStore(`redis://worker:secret@127.0.0.1:${redis().port}`).store
  );
}, { ignore: noRedis });

test(`Redis over HTTP: ${TITLE}`, () =>
  withBridge(
    redis().port,
    ({ url, token }) =>
      assertCapsLeaveNoRecord(() =>
        new HttpCompanionStore({ url, credentials: { token } }, "http")
      ),
  ), { ignore: noRedis });

for (const { name, ignore, url, open } of await clientsOfFile()) {
  test(`${name}: ${TITLE}`, async () => {
    const [{ executor, close }, table] = [await open(), tableName()];
    await assertCapsLeaveNoRecord(() => sqlStore(executor, table)).finally(close);
  }, { ignore });

  if (name !== "pg" && name !== "mysql2") continue;

  test(`${name}, as a user who may not create tables: ${TITLE}`, async () => {
    const [owner, table] = [await open(), tableName()];
    const userUrl = Object.assign(new URL(url!()), { username: table, password: "secret" });
    const user = CLIENT_OPENERS[name](userUrl.href);
    try {
      // Caps need only the tables of release 0.18.0.
      await sqlCompanion(owner.executor, { table }).migrate();
      const statements = [
        `DROP TABLE ${table}_rates`,
        `CREATE USER ${table} ${name === "pg" ? "PASSWORD" : "IDENTIFIED BY"} 'secret'`,
        ...name === "pg" ? ["REVOKE CREATE ON SCHEMA public FROM PUBLIC"] : [],
        ...["timers", "workers", "minutes", "pauses", "counters"].map((suffix) =>
          `GRANT SELECT, INSERT, UPDATE, DELETE ON ${table}_${suffix} TO ${table}`
        ),
      ];
      for (const statement of statements) await owner.executor.execute(statement);
      await assertCapsLeaveNoRecord(() => sqlStore(user.executor, table));
    } finally {
      await Promise.all([user.close(), owner.close()]);
    }
  }, { ignore });
}
