/**
 * Combines the SQL idempotency store's writes, so that one statement writes many _claims_ (locks on
 * message ids) or many _marks_ (records that a message was handled).
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { decodeUtf8Lossy } from "../../core/text.ts";
import { sqlCodeOf } from "../../internal/util/sql_errors.ts";
import { hasOneDatabase, type SqlRunner, type SqlValue } from "../../internal/sql/executor.ts";
import { queryStoreRows } from "../../internal/sql/names.ts";
import { type Batcher, createBatcher, type Write } from "./batches.ts";
import { markOwner, type Statements } from "./sql_text.ts";

/** The errors that PostgreSQL gives a batch if the id column is not text, for example `uuid`. */
const TYPE_MISMATCH_CODES: ReadonlySet<unknown> = new Set(["42804", "42883"]);

/**
 * Batches the writes to one table. A write resolves to true if its batch wrote it. Otherwise the
 * store resends it individually, which is harmless, so a failed batch just returns no results.
 */
export class SqlBatches {
  readonly claim: Batcher<boolean> = this.#createBatcher((writes) => this.#claimBatch(writes));
  readonly mark: Batcher<boolean> = this.#createBatcher((writes) => this.#markBatch(writes));
  readonly #db: SqlRunner;
  readonly #sql: Statements;
  /** Set by a type mismatch. From then on, every write is sent individually. */
  #hasNonTextIds = false;

  constructor(db: SqlRunner, sql: Statements) {
    this.#db = db;
    this.#sql = sql;
  }

  #createBatcher(send: (writes: readonly Write[]) => Promise<boolean[]>): Batcher<boolean> {
    return createBatcher(() => hasOneDatabase(this.#db), async (writes) => {
      try {
        return this.#hasNonTextIds ? [] : await send(writes);
      } catch (error) {
        this.#hasNonTextIds ||= TYPE_MISMATCH_CODES.has(sqlCodeOf(error));
        return [];
      }
    });
  }

  /** Skips ids that have a row, because a transaction's lock on one would block the whole batch. */
  async #claimBatch(writes: readonly Write[]): Promise<boolean[]> {
    let owners: Map<string, unknown>;
    if (this.#db.dialect === "postgres") {
      owners = await this.#queryOwners(
        this.#sql.claimMany(writes.length),
        this.#toParameters(writes),
      );
    } else {
      // Read first to skip existing rows. This INSERT returns no rows, so reread to see who won.
      const keys = padToPowerOfTwo(writes).map(({ key }) => key);
      const existingRows = await this.#queryOwners(this.#sql.owners(keys.length), keys);
      const newClaims = writes.filter(({ key }) => !existingRows.has(key));
      if (newClaims.length === 0) return [];
      await this.#db.execute(
        this.#sql.claimMany(padToPowerOfTwo(newClaims).length),
        this.#toParameters(newClaims),
      );
      owners = await this.#queryOwners(this.#sql.owners(keys.length), keys);
    }
    return writes.map(({ key, token }) => owners.get(key) === token);
  }

  /** Skips rows that a transaction has locked, to avoid waiting. SQLite has no row locks. */
  async #markBatch(writes: readonly Write[]): Promise<boolean[]> {
    if (this.#db.dialect === "postgres") {
      const markedRows = await this.#queryOwners(
        this.#sql.rememberMany(writes.length),
        this.#toParameters(writes),
      );
      return writes.map(({ key }) => markedRows.has(key));
    }
    const keys = padToPowerOfTwo(writes).map(({ key }) => key);
    const unlockedKeys = this.#db.dialect === "mysql"
      ? await this.#queryOwners(`${this.#sql.owners(keys.length)} FOR UPDATE SKIP LOCKED`, keys)
      : new Set(keys);
    const unlockedMarks = writes.filter(({ key }) => unlockedKeys.has(key));
    if (unlockedMarks.length > 0) {
      await this.#db.execute(
        this.#sql.rememberMany(padToPowerOfTwo(unlockedMarks).length),
        this.#toParameters(unlockedMarks),
      );
    }
    return writes.map(({ key }) => unlockedKeys.has(key));
  }

  /** Runs a query, and maps each row's id to its _owner_: the value of its `claimed_by`. */
  async #queryOwners(sql: string, values: readonly SqlValue[]): Promise<Map<string, unknown>> {
    const rows = await queryStoreRows(this.#db, sql, values);
    return new Map(rows.map((row) => [keyOfRow(row), row["claimed_by"]]));
  }

  #toParameters(writes: readonly Write[]): SqlValue[] {
    // All workers lock rows in the same order, to avoid deadlocks between batches.
    const sortedWrites = writes.toSorted((a, b) => a.key < b.key ? -1 : 1)
      .map(({ key, ms, token, consumer }) => ({ key, ms, token: token ?? markOwner(consumer) }));
    if (this.#db.dialect === "postgres") return [sortedWrites.length, JSON.stringify(sortedWrites)];
    return padToPowerOfTwo(sortedWrites).flatMap(({ key, ms, token }) => [key, ms, token]);
  }
}

/** Returns a row's `message_id` as text. MySQL returns it as bytes. */
export function keyOfRow({ message_id: key }: Readonly<Record<string, unknown>>): string {
  return isBytes(key) ? decodeUtf8Lossy(key) : String(key);
}

/** Repeats the last write as padding, so that only a few statement sizes need preparing. */
function padToPowerOfTwo(writes: readonly Write[]): Write[] {
  const length = 2 ** Math.ceil(Math.log2(writes.length));
  return Array.from({ length }, (_, n) => writes[n] ?? writes.at(-1)!);
}
