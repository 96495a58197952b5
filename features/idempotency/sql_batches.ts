/**
 * Many claims, or many marks, in one statement.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { sqlCodeOf } from "../../internal/util/sql_errors.ts";
import { hasOneDatabase, type SqlRunner, type SqlValue } from "../../internal/sql/executor.ts";
import { storeRows } from "../../internal/sql/names.ts";
import { type Batched, batched, type Write } from "./batches.ts";
import type { Statements } from "./sql_text.ts";

/** PostgreSQL's errors for a table whose ids are not text, such as `uuid`. */
const OTHER_TYPE: ReadonlySet<unknown> = new Set(["42804", "42883"]);

/** The batches of one table. A write that does not give true is sent again alone, which does no harm. */
export class SqlBatches {
  readonly claim: Batched<boolean> = this.#batched((writes) => this.#claim(writes));
  readonly mark: Batched<boolean> = this.#batched((writes) => this.#mark(writes));
  readonly #db: SqlRunner;
  readonly #sql: Statements;
  #hasOtherType = false;

  constructor(db: SqlRunner, sql: Statements) {
    this.#db = db;
    this.#sql = sql;
  }

  #batched(send: (writes: readonly Write[]) => Promise<boolean[]>): Batched<boolean> {
    return batched(() => hasOneDatabase(this.#db), async (writes) => {
      try {
        return this.#hasOtherType ? [] : await send(writes);
      } catch (error) {
        this.#hasOtherType ||= OTHER_TYPE.has(sqlCodeOf(error));
        return [];
      }
    });
  }

  /** Leaves out the ids that have a row: a transaction may have locked it, and the whole batch would wait. */
  async #claim(writes: readonly Write[]): Promise<boolean[]> {
    let owners: Map<string, unknown>;
    if (this.#db.dialect === "postgres") {
      owners = await this.#owners(this.#sql.claimMany(writes.length), this.#valuesOf(writes));
    } else {
      const keys = padded(writes).map(({ key }) => key);
      const taken = await this.#owners(this.#sql.owners(keys.length), keys);
      const free = writes.filter(({ key }) => !taken.has(key));
      if (free.length === 0) return [];
      await this.#db.execute(this.#sql.claimMany(padded(free).length), this.#valuesOf(free));
      owners = await this.#owners(this.#sql.owners(keys.length), keys);
    }
    return writes.map(({ key, token }) => owners.get(key) === token);
  }

  /** Leaves out the rows that a transaction has locked, for the same reason. SQLite has no such locks. */
  async #mark(writes: readonly Write[]): Promise<boolean[]> {
    if (this.#db.dialect === "postgres") {
      const marked = await this.#owners(
        this.#sql.rememberMany(writes.length),
        this.#valuesOf(writes),
      );
      return writes.map(({ key }) => marked.has(key));
    }
    const keys = padded(writes).map(({ key }) => key);
    const unlocked = this.#db.dialect === "mysql"
      ? await this.#owners(`${this.#sql.owners(keys.length)} FOR UPDATE SKIP LOCKED`, keys)
      : new Set(keys);
    const free = writes.filter(({ key }) => unlocked.has(key));
    if (free.length > 0) {
      await this.#db.execute(this.#sql.rememberMany(padded(free).length), this.#valuesOf(free));
    }
    return writes.map(({ key }) => unlocked.has(key));
  }

  async #owners(sql: string, values: readonly SqlValue[]): Promise<Map<string, unknown>> {
    const rows = await storeRows(this.#db, sql, values);
    return new Map(rows.map((row) => [keyIn(row), row["claimed_by"]]));
  }

  #valuesOf(writes: readonly Write[]): SqlValue[] {
    // All workers lock rows in the same order, so that two batches do not wait for each other.
    const sorted = writes.toSorted((a, b) => a.key < b.key ? -1 : 1);
    if (this.#db.dialect === "postgres") return [sorted.length, JSON.stringify(sorted)];
    return padded(sorted).flatMap(({ key, ms, token }) => [key, ms, token]);
  }
}

/** Returns the `message_id` of a row, which MySQL gives as bytes. */
export function keyIn({ message_id: key }: Readonly<Record<string, unknown>>): string {
  return isBytes(key) ? new TextDecoder().decode(key) : String(key);
}

/** Repeats the last write up to a power of two, so that the database prepares few statements. */
function padded(writes: readonly Write[]): Write[] {
  const length = 2 ** Math.ceil(Math.log2(writes.length));
  return Array.from({ length }, (_, n) => writes[n] ?? writes.at(-1)!);
}
