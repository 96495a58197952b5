/**
 * Builds the INSERT that writes a message to the outbox table. `SqlOutboxStore` either runs it, or
 * returns it to the caller of `outbox.statement`.
 *
 * @module
 */

import type { SqlDialect } from "../internal/sql/mod.ts";
import { numberPlaceholders, splitAtPlaceholders } from "../internal/sql/placeholders.ts";
import { toColumns } from "./columns.ts";
import { DIALECTS } from "./statements.ts";
import type { OutboxDetails, OutboxStatement } from "./store.ts";

/** The columns that the INSERT sets, in the order of the expressions from `buildRowValues`. */
export const WRITTEN_COLUMNS =
  "queue, body, status, attempts, created_at, message_key, key_type, headers, deliver_at";

/** Returns a SQL expression for each of `WRITTEN_COLUMNS`, and the values of the placeholders. */
export function buildRowValues(
  dialect: SqlDialect,
  encodedEnvelope: string,
  queue: string,
  details: OutboxDetails,
): { expressions: string; values: OutboxStatement["params"] } {
  const { key, keyType, headers, delayMs } = toColumns(queue, details);
  const { now, timestampNow: stamp } = DIALECTS[dialect];
  const deliverAt = delayMs === null ? "NULL" : `${now} + ?`;
  return {
    expressions: `?, ?, 'pending', 0, ${stamp}, ?, ?, ?, ${deliverAt}`,
    values: [queue, encodedEnvelope, key, keyType, headers, ...(delayMs === null ? [] : [delayMs])],
  };
}

export function insertInto(table: string, expressions: string): string {
  return `INSERT INTO ${table} (${WRITTEN_COLUMNS}) VALUES (${expressions})`;
}

/**
 * Extends a PostgreSQL INSERT so that it also wakes the relays and returns the row's id.
 *
 * A commit with NOTIFY holds a lock on the whole server until a synchronous standby has answered.
 * So of the open transactions that began in the same 100 ms, only the one that gets an advisory
 * lock notifies. With a single lock per table, a long transaction would mute every other writer.
 * Locks with two keys cannot collide with an application's locks with one key.
 */
export function withNotify(insert: string, channel: string): string {
  const startTenths = "mod(floor(date_part('epoch', now()) * 10)::bigint, 2147483648)::int";
  const getsLock = `pg_try_advisory_xact_lock(hashtext('${channel}'), ${startTenths})`;
  // `pg_notify` returns `void`, which Prisma cannot read, hence the cast.
  return `WITH written AS (${insert} RETURNING id) SELECT ${DIALECTS.postgres.id} AS id, ` +
    `CASE WHEN ${getsLock} THEN pg_notify('${channel}', '')::text END AS pg_notify FROM written`;
}

/** Converts SQL with `?` placeholders to the database's own syntax, and to template tag strings. */
export function formatStatement(
  dialect: SqlDialect,
  sql: string,
): Pick<OutboxStatement, "sql" | "strings"> {
  const parts = splitAtPlaceholders(sql);
  return {
    sql: dialect === "postgres" ? numberPlaceholders(sql) : sql,
    strings: Object.assign([...parts], { raw: parts }),
  };
}
