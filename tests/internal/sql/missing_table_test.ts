/**
 * Tests that each SQL store recommends `migrate()` if its table is missing, on every client
 * (`internal/sql/missing_table.ts`).
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { sqlStore } from "@bq/core/idempotency";
import { mysqlStore, Outbox, postgresStore, sqliteStore } from "@bq/core/outbox";
import { sqlRateLimitStore } from "@bq/core/rate-limit";
import { isSetupError } from "../../../features/companion/sql/sql_faults.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";
import { queryBuilders } from "./query_builders.ts";

const URN = "urn:babel:orders:created";
const OUTBOX_STORES = { postgres: postgresStore, mysql: mysqlStore, sqlite: sqliteStore };

type DriverError = Error & { code?: unknown; errno?: unknown };

async function errorOf(call: unknown): Promise<DriverError> {
  try {
    await call;
  } catch (error) {
    return error as DriverError;
  }
  assert.fail("the call succeeded");
}

function classAndCodeOf({ constructor, code, errno }: DriverError): object {
  return { constructor, code, errno };
}

for (const { name, ignore, open } of await clientsOfFile()) {
  test(
    `${name}: a missing table's error recommends migrate(), and keeps its class and code`,
    async () => {
      const { executor, client, close } = await open();
      const table = tableName();
      const companion = sqlCompanion(executor, { table, migrate: false });
      const bq = new BabelQueue(memory(), { companion, onEvent: () => {} });
      try {
        const plainError = await errorOf(executor.query(`SELECT 1 FROM ${table}`));
        assert.doesNotMatch(plainError.message, /migrate/);
        const assertAdvice = (error: DriverError, call: string): void => {
          assert.deepEqual(classAndCodeOf(error), classAndCodeOf(plainError));
          assert.ok(error.message.endsWith(`call ${call} to create the missing table`), error);
          // An uncaught error is printed from its stack, if that includes the message.
          if (plainError.stack?.includes(plainError.message)) {
            assert.ok(error.stack!.includes(error.message), error.stack);
          }
          // Wrappers and loggers append to a stack.
          assert.ok(
            Reflect.set(error, "stack", `${error.stack}\n    at the caller`),
            "the error's stack is read-only",
          );
        };

        const outboxStore = OUTBOX_STORES[executor.dialect](client, { table });
        const idempotencyStore = sqlStore(executor, { table });
        const rateLimitStore = sqlRateLimitStore(executor, { table });
        const writeOnlyStore = OUTBOX_STORES[executor.dialect](undefined, { table });
        const callsByAdvice = {
          "migrate() on the outbox store": [
            () => executor.transaction((tx) => new Outbox(bq, outboxStore).publish(tx, URN, {})),
            () => outboxStore.claim(1, 1_000),
            () => outboxStore.backlog(),
            () => outboxStore.discard(["1"]),
          ],
          "migrate(client) on the outbox store": [
            () => executor.transaction((tx) => new Outbox(bq, writeOnlyStore).publish(tx, URN, {})),
          ],
          "migrate() on the idempotency store": [
            () => idempotencyStore.claim("id", "token", 1_000),
            () => idempotencyStore.seen("id"),
            () => idempotencyStore.remember("id"),
            () => executor.transaction((tx) => idempotencyStore.complete(tx, "id", "token", 0)),
          ],
          "migrate() on the rate limit store": [
            () => rateLimitStore.pause("partner", 1_000),
            () => rateLimitStore.purge(),
          ],
        };
        for (const [advice, calls] of Object.entries(callsByAdvice)) {
          for (const call of calls) assertAdvice(await errorOf(call()), advice);
        }

        const timerError = await errorOf(
          bq.publish(URN, {}, { delayMs: 60_000, cancelable: true }),
        );
        assert.match(timerError.message, /call migrate\(\) on the companion/);
        assert.equal(timerError.code, "publish_failed");
        assertAdvice(timerError.cause as DriverError, "migrate() on the companion");
        assert.ok(isSetupError(timerError.cause), `not a setup error: ${timerError.cause}`);

        if (executor.dialect === "sqlite") return;
        for await (const { transaction } of queryBuilders(name.split(" ")[0]!, client)) {
          const error = await errorOf(
            transaction((tx) => new Outbox(bq, outboxStore).publish(tx, URN, {})),
          );
          assert.match(error.message.split("\n")[0]!, /call migrate\(\) on the outbox store/);
        }
      } finally {
        await bq.close();
        await close();
      }
    },
    { ignore },
  );
}
