/**
 * The SQL with which the erasure of a customer reads the whole outbox table, and deletes rows.
 *
 * @module
 */

import type { SqlRunner } from "../internal/sql/mod.ts";
import { queryStoreRows } from "../internal/sql/names.ts";
import { MAX_BATCH_BYTES } from "./batch_bytes.ts";
import { toRecord } from "./columns.ts";
import { changePrefixes, type Dialect, DIALECTS, recordColumns } from "./statements.ts";
import type { ListedRow } from "./store.ts";

const ROWS_PER_STATEMENT = 500;

/** Yields all rows, oldest first. It reads their sizes first, to limit the bytes of each page. */
export async function* listRows(
  db: SqlRunner,
  table: string,
): AsyncGenerator<readonly ListedRow[]> {
  const dialect = DIALECTS[db.dialect];
  for (let afterId = "-1";;) {
    const sizes = await queryStoreRows(
      db,
      `SELECT ${dialect.id} AS row_id, ${dialect.size} AS size FROM ${table} o ` +
        `WHERE o.id > ${afterId} ORDER BY o.id LIMIT ${ROWS_PER_STATEMENT}`,
    );
    if (sizes.length === 0) return;
    for (let index = 0; index < sizes.length;) {
      const ids: string[] = [];
      for (let bytes = 0; bytes < MAX_BATCH_BYTES && index < sizes.length; index++) {
        ids.push(String(sizes[index]!["row_id"]));
        bytes += Number(sizes[index]!["size"]);
      }
      const rows = await queryStoreRows(
        db,
        `SELECT ${recordColumns(dialect)}, CASE WHEN ${
          isUnclaimedSql(dialect)
        } THEN 0 ELSE 1 END ` +
          `AS is_claimed FROM ${table} o WHERE ${dialect.idIn(ids)} ORDER BY o.id`,
      );
      yield rows.map((row) => ({ ...toRecord(row), isClaimed: Number(row["is_claimed"]) === 1 }));
      afterId = ids.at(-1)!;
    }
  }
}

/** Deletes the rows that no relay has leased, and returns their number. */
export async function deleteUnclaimedRows(
  db: SqlRunner,
  table: string,
  ids: readonly string[],
): Promise<number> {
  const dialect = DIALECTS[db.dialect];
  const prefix = changePrefixes(db.dialect, table).delete;
  let count = 0;
  for (let offset = 0; offset < ids.length; offset += ROWS_PER_STATEMENT) {
    const inChunk = dialect.idIn(ids.slice(offset, offset + ROWS_PER_STATEMENT));
    count += await db.execute(`${prefix} ${inChunk} AND ${isUnclaimedSql(dialect)}`);
  }
  return count;
}

function isUnclaimedSql({ now }: Dialect): string {
  return `(claimed_until IS NULL OR claimed_until <= ${now})`;
}
