/**
 * Expresses `hasBodyStart` in SQL, so that the upsert of `replace` decides for itself which rows to
 * overwrite. No row is then locked while the client compares.
 *
 * @module
 */

import type { SqlDialect } from "../../../internal/sql/executor.ts";
import type { TimerReplacement } from "../store/store.ts";
import { bytesOf, type RowCondition, textOf } from "./sql_rows.ts";

const BYTES_PARAMETER: Readonly<Record<SqlDialect, string>> = {
  postgres: "CAST(? AS BYTEA)",
  mysql: "CAST(? AS BINARY)",
  sqlite: "?",
};

/** Returns the condition that an existing row has the `bodyStart` of the entry with its id. */
export function bodyStartCondition(
  dialect: SqlDialect,
  entries: readonly TimerReplacement[],
): RowCondition {
  const startsById = new Map(
    entries.map(({ timer, bodyStart }) => [timer.id.toWellFormed(), `\n${bodyStart}`]),
  );
  const bytes = BYTES_PARAMETER[dialect];
  const lineFeed = dialect === "postgres" ? "decode('0a', 'hex')" : "x'0a'";
  return (ids, column) => {
    const indexOf = (part: string): string =>
      dialect === "postgres"
        ? `position(${part} IN ${column("data")})`
        : `INSTR(${column("data")}, ${part})`;
    const starts = ids.map((id) => startsById.get(textOf(id))!);
    // One statement serves all rows, because one for each start would lock them out of key order.
    const [start, values] = new Set(starts).size === 1 ? [bytes, [bytesOf(starts[0]!)]] : [
      `CASE ${column("id")}${` WHEN ? THEN ${bytes}`.repeat(ids.length)} END`,
      ids.flatMap((id, index) => [id, bytesOf(starts[index]!)]),
    ];
    // An index of 0 means that the data has no line feed.
    return [`${indexOf(start)} = NULLIF(${indexOf(lineFeed)}, 0)`, values];
  };
}
