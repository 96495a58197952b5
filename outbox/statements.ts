/**
 * The statements of an outbox in each dialect. Times come from the database alone, in Unix milliseconds, so that
 * the clocks of relays do not matter.
 *
 * @module
 */

import { encodeUtf8 } from "../core/text.ts";
import type { SqlDialect, SqlValue } from "../sql/mod.ts";

/** A statement and its values. */
export interface Statement {
  readonly sql: string;
  readonly values: readonly SqlValue[];
}

/** The differences between the databases. */
export interface Dialect {
  /** Now, in Unix milliseconds. */
  readonly now: string;
  /** Now, for the contract's columns of time. */
  readonly stamp: string;
  /** Age of a row, in milliseconds. */
  readonly age: string;
  /** The condition that a row was published more than `ms` milliseconds ago. */
  publishedBefore(ms: number): string;
  /** An id as a text. */
  readonly id: string;
  /** The condition that a row is one of some ids. Only digits are ids, so they may stand in the statement. */
  among(ids: readonly string[]): Statement;
  /** A text in a statement that uses `among`. */
  text(value: string): Statement;
}

/** Ids that are no digits belong to no row. */
function digits(ids: readonly string[]): readonly string[] {
  const known = ids.filter((id) => /^\d+$/.test(id));
  return known.length === 0 ? ["-1"] : known;
}

const literal = (ids: readonly string[]): Statement => ({
  sql: `id IN (${digits(ids).join(",")})`,
  values: [],
});

const parameter = (value: string): Statement => ({ sql: "?", values: [value] });

/**
 * `mysql2` prepares each statement that has a parameter and keeps it. With ids in it each statement is new, and a
 * server allows 16,382 for all its clients. A hexadecimal literal needs no parameter and no escaping.
 */
function hexLiteral(value: string): Statement {
  const hex = Array.from(encodeUtf8(value), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return { sql: `_utf8mb4 X'${hex}'`, values: [] };
}

/** The dialects. */
export const DIALECTS: Readonly<Record<SqlDialect, Dialect>> = {
  postgres: {
    // A subquery runs once a statement, and `date_part` avoids the slow type numeric.
    now: "(SELECT (date_part('epoch', statement_timestamp()) * 1000)::bigint)",
    stamp: "statement_timestamp()",
    age: "(date_part('epoch', statement_timestamp() - created_at) * 1000)::bigint",
    publishedBefore: (ms) =>
      `published_at < statement_timestamp() - INTERVAL '1 millisecond' * ${ms}`,
    id: "id::text",
    // One text for any number of ids, since the clients prepare each text once. Without the subquery a
    // sequential scan parses the ids again for each row.
    among: (ids) => ({
      sql: "id = ANY(ARRAY(SELECT unnest(string_to_array(?, ',')::bigint[])))",
      values: [digits(ids).join(",")],
    }),
    text: parameter,
  },
  mysql: {
    now: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
    stamp: "UTC_TIMESTAMP(3)",
    age: "(TIMESTAMPDIFF(MICROSECOND, created_at, UTC_TIMESTAMP(3)) DIV 1000)",
    publishedBefore: (ms) => `published_at < UTC_TIMESTAMP(3) - INTERVAL ${ms * 1_000} MICROSECOND`,
    id: "CAST(id AS CHAR)",
    among: literal,
    text: hexLiteral,
  },
  sqlite: {
    now: "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
    stamp: "strftime('%Y-%m-%dT%H:%M:%fZ', 'now')",
    age: "CAST((julianday('now') - julianday(created_at)) * 86400000 AS INTEGER)",
    publishedBefore: (ms) => `julianday(published_at) < julianday('now') - ${ms} / 86400000.0`,
    id: "CAST(id AS TEXT)",
    among: literal,
    text: parameter,
  },
};

/**
 * The starts of the statements that change rows by their ids. Without the hint MySQL scans a small table, and
 * waits for the row of each open transaction.
 */
export function changesOf(kind: SqlDialect, table: string): Record<"update" | "delete", string> {
  if (kind !== "mysql") return { update: `UPDATE ${table}`, delete: `DELETE FROM ${table} WHERE` };
  const hinted = `${table} FORCE INDEX (PRIMARY)`;
  // A DELETE that reads only the id scans the table despite the hint.
  return {
    update: `UPDATE ${hinted}`,
    delete: `DELETE ${table} FROM ${hinted} WHERE status <> '' AND`,
  };
}

/** Whole milliseconds, as they stand in a statement. */
export function ms(value: number): number {
  return Math.ceil(value);
}

/** Columns that a relay reads. */
export function columnsOf({ id, age, now }: Dialect): string {
  return `${id} AS id, queue, body, attempts, message_key, key_type, headers, ` +
    `${age} AS age_ms, deliver_at - ${now} AS delay_left_ms`;
}

/** The condition that a row may be claimed, apart from the rows that block its key. */
export function dueOf({ now }: Dialect): string {
  return `status = 'pending' AND (claimed_until IS NULL OR claimed_until <= ${now}) ` +
    `AND (available_at IS NULL OR available_at <= ${now})`;
}

/**
 * The pending rows after an id, the oldest first; that id is its one parameter. The width is a literal, because
 * the planner assumes many rows for a parameter.
 */
export function windowOf(table: string, width: number, gone: string = ""): string {
  return `(SELECT id, queue, message_key FROM ${table} WHERE status = 'pending' AND id > ?${gone} ` +
    `ORDER BY id LIMIT ${width}) w`;
}

/**
 * Ids of the rows of a window that may be claimed, the oldest first. A row with a key must be the oldest of its key,
 * claimed ones included: so one relay has a key at a time, whatever the others see. All three
 * parameters are the id before the window.
 */
export function candidates(
  dialect: Dialect,
  table: string,
  parkedBlock: boolean,
  width: number,
  marks: boolean = false,
): string {
  const blocking = parkedBlock ? "IN ('pending', 'parked')" : "= 'pending'";
  // A statement does not see what it deletes itself, so the rows must be left out by their ids.
  const gone = (id: string): string => marks ? ` AND ${id} NOT IN (SELECT id FROM done)` : "";
  const window = windowOf(table, width, gone("id"));
  // The scan stops at the limit, and only a row with a key pays for the grouping (bench/outbox.bench.ts).
  return `SELECT o.id FROM ${table} o WHERE id > ? AND id <= (SELECT max(id) FROM ${window}) ` +
    `AND ${dueOf(dialect)}${gone("id")} AND (message_key IS NULL OR (` +
    `id IN (SELECT min(id) FROM ${window} GROUP BY queue, message_key) AND NOT EXISTS (` +
    `SELECT 1 FROM ${table} e WHERE e.queue = o.queue AND e.message_key = o.message_key ` +
    `AND e.id < o.id AND e.status <> 'published' AND e.status ${blocking}${gone("e.id")}))) ` +
    "ORDER BY o.id LIMIT ";
}
