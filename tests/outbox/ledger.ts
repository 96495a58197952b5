/**
 * Compares the committed rows of an outbox with the messages on the broker.
 *
 * @module
 */

import assert from "node:assert/strict";
import { text } from "../fixtures/bytes.ts";
import type { BabelQueue } from "../../mod.ts";
import { Outbox, type SqlExecutor, type SqlOutboxStore } from "../../outbox/mod.ts";

const URN = "urn:babel:orders:created";

/** Records each message in a second table, in the same transaction as its outbox row. */
export class Ledger {
  readonly #db: SqlExecutor<unknown>;
  readonly #store: SqlOutboxStore;
  readonly #bq: BabelQueue;
  #nextNumber = 0;

  constructor(db: SqlExecutor<unknown>, store: SqlOutboxStore, bq: BabelQueue) {
    this.#db = db;
    this.#store = store;
    this.#bq = bq;
  }

  get #table(): string {
    return `${this.#store.table}_l`;
  }

  /** Creates the outbox table and the ledger table. */
  async createTables(): Promise<void> {
    await this.#store.migrate();
    await this.#db.execute(
      `CREATE TABLE ${this.#table} (n INTEGER NOT NULL, message VARCHAR(36) NOT NULL)`,
    );
  }

  /**
   * Commits an outbox row and its ledger entry. Rejects if the database is down, in which case the
   * commit may still have succeeded.
   */
  async write(key: string | undefined): Promise<void> {
    const n = this.#nextNumber++;
    const outbox = new Outbox(this.#bq, this.#store);
    await this.#db.transaction(async (tx) => {
      const options = key === undefined ? {} : { key };
      const id = await outbox.publish(tx, URN, { n, key: key ?? null }, options);
      await tx.execute(`INSERT INTO ${this.#table} (n, message) VALUES (?, ?)`, [n, id]);
    });
  }

  /** Commits `count` rows. Every third row has no key, and the others have one of five keys. */
  async writeMany(count: number): Promise<void> {
    for (let n = 0; n < count; n++) await this.write(n % 3 === 0 ? undefined : `k${n % 5}`);
  }

  /**
   * Asserts that the queue has exactly the committed messages plus at most `maxDuplicates` copies,
   * that each key is in order, and that the outbox has no pending or parked row.
   */
  async assertAllPublished(queue: string, maxDuplicates: number): Promise<void> {
    const rows = await this.#db.query(`SELECT n, message FROM ${this.#table}`);
    const publishedIds: Set<string> = new Set();
    const lastNumberByKey: Map<string, number> = new Map();
    let messageCount = 0;
    for await (const { body } of this.#bq.peek(queue, { max: 1_000_000 })) {
      const { meta: { id }, data: { n, key } } = JSON.parse(text(body));
      messageCount++;
      const isDuplicate = publishedIds.has(id);
      publishedIds.add(id);
      if (key === null || isDuplicate) continue;
      const previous = lastNumberByKey.get(key) ?? -1;
      assert.ok(n > previous, `row ${n} of key ${key} came after ${previous}`);
      lastNumberByKey.set(key, n);
    }
    const committedIds = rows.map((row) => String(row["message"]));
    assert.deepEqual([...publishedIds].sort(), committedIds.sort());
    const duplicates = messageCount - committedIds.length;
    assert.ok(
      duplicates <= maxDuplicates,
      `${duplicates} duplicates, but at most ${maxDuplicates} are allowed`,
    );
    const { pending, parked } = await this.#store.backlog();
    assert.deepEqual({ pending, parked }, { pending: 0, parked: 0 });
  }
}
