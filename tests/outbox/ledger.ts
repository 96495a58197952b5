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

/** A second table, written in the transactions of the outbox. */
export class Ledger {
  readonly #db: SqlExecutor<unknown>;
  readonly #store: SqlOutboxStore;
  readonly #bq: BabelQueue;
  #next = 0;

  constructor(db: SqlExecutor<unknown>, store: SqlOutboxStore, bq: BabelQueue) {
    this.#db = db;
    this.#store = store;
    this.#bq = bq;
  }

  get #table(): string {
    return `${this.#store.table}_l`;
  }

  /** Makes both tables. */
  async open(): Promise<void> {
    await this.#store.migrate();
    await this.#db.execute(
      `CREATE TABLE ${this.#table} (n INTEGER NOT NULL, message VARCHAR(36) NOT NULL)`,
    );
  }

  /** Commits one row and its entry; rejects when the database is down, and the commit may have been made all the same. */
  async write(key: string | undefined): Promise<void> {
    const n = this.#next++;
    const outbox = new Outbox(this.#bq, this.#store);
    await this.#db.transaction(async (tx) => {
      const options = key === undefined ? {} : { key };
      const id = await outbox.publish(tx, URN, { n, key: key ?? null }, options);
      await tx.execute(`INSERT INTO ${this.#table} (n, message) VALUES (?, ?)`, [n, id]);
    });
  }

  /** Every third row has no key, the others one of three. */
  async writeMany(count: number): Promise<void> {
    for (let n = 0; n < count; n++) await this.write(n % 3 === 0 ? undefined : `k${n % 5}`);
  }

  /**
   * Compares the ledger with what is on the queue: nothing is lost, nothing came from nowhere, each key is in order,
   * and no more was published twice than may be.
   */
  async verify(queue: string, maxDuplicates: number): Promise<void> {
    const rows = await this.#db.query(`SELECT n, message FROM ${this.#table}`);
    const seen: Map<string, number> = new Map();
    const last: Map<string, number> = new Map();
    let all = 0;
    for await (const { body } of this.#bq.peek(queue, { max: 1_000_000 })) {
      const { meta: { id }, data: { n, key } } = JSON.parse(text(body));
      all++;
      const first = !seen.has(id);
      seen.set(id, (seen.get(id) ?? 0) + 1);
      if (key === null || !first) continue;
      assert.ok(n > (last.get(key) ?? -1), `row ${n} of key ${key} came after ${last.get(key)}`);
      last.set(key, n);
    }
    const written = rows.map((row) => String(row["message"]));
    assert.deepEqual([...seen.keys()].sort(), written.sort(), "lost, or from nowhere");
    assert.ok(
      all - written.length <= maxDuplicates,
      `${all - written.length} extra, at most ${maxDuplicates}`,
    );
    const { pending, parked } = await this.#store.backlog();
    assert.deepEqual([pending, parked], [0, 0]);
  }
}
