/**
 * Recognises the errors of a database that no wait can mend.
 *
 * @module
 */

import { messageOf } from "../../../core/thrown.ts";
import { sqlCodeOf } from "../../../internal/util/sql_errors.ts";

/** The codes of PostgreSQL and MySQL. */
const MISSING_TABLE: readonly unknown[] = ["42P01", "ER_NO_SUCH_TABLE"];
const REFUSED: readonly unknown[] = [
  // A column, a schema or a database is missing.
  ...["42703", "3F000", "3D000", "ER_BAD_FIELD_ERROR", "ER_BAD_DB_ERROR"],
  // The login is wrong.
  ...["28000", "28P01", "ER_ACCESS_DENIED_ERROR"],
  // The user lacks a permission.
  ...["42501", "ER_DBACCESS_DENIED_ERROR", "ER_TABLEACCESS_DENIED_ERROR"],
];
/** SQLite has one code for most of its errors. */
const SQLITE_REFUSED = /no such column|has no column|unknown database|readonly database/;

/** Returns true when a statement names a table that does not exist. */
export function isMissingTable(error: unknown): boolean {
  return MISSING_TABLE.includes(sqlCodeOf(error)) || messageOf(error).includes("no such table");
}

/** Returns true when the database is up, and has refused a statement because of its setup. */
export function isLastingFault(error: unknown): boolean {
  return isMissingTable(error) || REFUSED.includes(sqlCodeOf(error)) ||
    SQLITE_REFUSED.test(messageOf(error));
}
