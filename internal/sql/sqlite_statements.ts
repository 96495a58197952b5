/**
 * Reuses the prepared statements of an SQLite database. Preparing costs more than running a short
 * statement, and on Deno each statement holds native memory until the garbage collector runs.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { type ClientKind, isPlainClient } from "../util/plain_client.ts";

/** Recognises a database of `node:sqlite` or `bun:sqlite`. */
export const SQLITE_DATABASE: ClientKind = { methods: ["prepare"], signs: ["loadExtension"] };

const MAX_KEPT_STATEMENTS = 64;
/** A `*` other than in `count(*)`. Its columns change with the table, which drivers notice late. */
const ALL_COLUMNS = /\*(?!\))/;
const PLACEHOLDER = /[?:@$]/;

interface Preparing<Statement> {
  prepare(sql: string): Statement;
  /** Only on `bun:sqlite`: like `prepare`, but through the driver's cache. */
  query?(sql: string): Statement;
}

type StatementSource<Statement> = (sql: string) => Statement;

const sources = new WeakMap<object, StatementSource<unknown>>();

/** Returns a statement that the caller must run at once, with `valueCount` values. */
export function statementOf<Statement>(
  database: Preparing<Statement>,
  sql: string,
  valueCount: number = 0,
): Statement {
  // If a statement of `bun:sqlite` gets no values, it runs with those of its previous call.
  const lacksValues = valueCount === 0 && PLACEHOLDER.test(sql);
  if (lacksValues || ALL_COLUMNS.test(sql)) return database.prepare(sql);
  let source = sources.get(database);
  if (source === undefined) {
    source = createSource(database);
    sources.set(database, source);
  }
  return source(sql) as Statement;
}

function createSource<Statement>(database: Preparing<Statement>): StatementSource<Statement> {
  // A wrapper may choose another database for each call.
  if (!isPlainClient(database, SQLITE_DATABASE)) return (sql) => database.prepare(sql);
  // `bun:sqlite` closes only the statements in its own cache. Any other would go on writing.
  if (typeof database.query === "function") return (sql) => database.query!(sql);
  // A statement's native part can keep its database alive, so a strong reference would leak both.
  let keptRef: WeakRef<Map<string, Statement>> | undefined;
  return (sql) => {
    let kept = keptRef?.deref();
    if (kept === undefined) {
      kept = new Map();
      keptRef = new WeakRef(kept);
    }
    const earlier = kept.get(sql);
    // A Map keeps the order of insertion, so this leaves the least recently used statement first.
    kept.delete(sql);
    const statement = earlier !== undefined && isUsable(earlier) ? earlier : database.prepare(sql);
    kept.set(sql, statement);
    if (kept.size > MAX_KEPT_STATEMENTS) kept.delete(kept.keys().next().value!);
    return statement;
  };
}

/** `node:sqlite` finalizes a database's statements when it closes, and `sourceSQL` then throws. */
function isUsable(statement: unknown): boolean {
  return orUndefined(() => (statement as { sourceSQL?: string }).sourceSQL) !== undefined;
}
