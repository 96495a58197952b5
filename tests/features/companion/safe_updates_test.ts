/**
 * Tests the SQL companion's DELETE (`features/companion/sql/sql_rows.ts`) under `sql_safe_updates`,
 * with which MySQL and MariaDB reject statements that might change a whole table.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { mysqlExecutor } from "@bq/core/sql";
import { createPool } from "mysql2/promise";
import { SqlCompanionStore } from "../../../features/companion/sql/sql_store.ts";
import { absentSql, brokerOfFile, startSql } from "../../fixtures/brokers/mod.ts";
import { tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

for (const kind of ["mariadb", "mysql"] as const) {
  const ignore = await absentSql(kind);
  const server = brokerOfFile(ignore, () => startSql(kind));

  test(`${kind}: the companion removes sent timers under sql_safe_updates`, async () => {
    const pool = createPool({ uri: server().url, connectionLimit: 1 });
    try {
      await pool.query("SET sql_safe_updates = 1");
      const name = { table: tableName(), schema: undefined };
      const store = new SqlCompanionStore(mysqlExecutor(pool), name, true);
      const { signal } = new AbortController();
      const timers = Array.from({ length: 8 }, (_, n) => ({
        id: `timer-${n}`,
        version: "1",
        queue: "orders",
        dueAtMs: 1,
        data: Uint8Array.of(n),
      }));
      await store.put(timers, signal);
      await store.remove(timers, signal);
      assert.equal((await store.count("orders", signal)).count, 0);
    } finally {
      await pool.end();
    }
  }, { ignore });
}
