/**
 * Recognizes database errors that come from a wrong configuration, which retrying cannot fix.
 *
 * @module
 */

import { messageOf } from "../../../core/thrown.ts";
import { listPossibleCodes } from "../../../internal/sql/conflicts.ts";
import { isMissingTable, sqlCodeOf } from "../../../internal/util/sql_errors.ts";

/** Error codes of PostgreSQL (SQLSTATE) and MySQL (`ER_…`). */
const SETUP_ERROR_CODES: readonly unknown[] = [
  // A column, a schema or a database is missing.
  ...["42703", "3F000", "3D000", "ER_BAD_FIELD_ERROR", "ER_BAD_DB_ERROR"],
  // The login is wrong.
  ...["28000", "28P01", "ER_ACCESS_DENIED_ERROR"],
];
const PERMISSION_CODES: readonly unknown[] = [
  "42501",
  "ER_DBACCESS_DENIED_ERROR",
  "ER_TABLEACCESS_DENIED_ERROR",
];
/** SQLite uses one code for most errors, so they are recognized by their message. */
const SQLITE_SETUP_ERROR = /no such column|has no column|unknown database/;

/** Returns true if the database's user does not have a permission that a statement requires. */
export function isPermissionError(error: unknown): boolean {
  return listPossibleCodes(error).some((code) => PERMISSION_CODES.includes(code)) ||
    messageOf(error).includes("readonly database");
}

/** Returns true if the database is up, but refused a statement because of how it is set up. */
export function isSetupError(error: unknown): boolean {
  return isMissingTable(error) || SETUP_ERROR_CODES.includes(sqlCodeOf(error)) ||
    isPermissionError(error) || SQLITE_SETUP_ERROR.test(messageOf(error));
}
