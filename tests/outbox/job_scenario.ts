/**
 * The life of jobs that are published in a transaction, for any driver or ORM to go through.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, type SqlOutboxStore } from "@bq/core/outbox";
import type { Transact } from "./drivers.ts";

export const REPORT = "urn:babel:reports:build";

/** A client whose jobs return their `text`. Its broker and its companion are in memory. */
export class JobApp implements AsyncDisposable {
  readonly jobs: Jobs;
  readonly #bq = new BabelQueue(memory(), { companion: true, onEvent() {} });
  readonly #store: SqlOutboxStore;
  readonly #texts: string[] = [];

  constructor(store: SqlOutboxStore) {
    this.#store = store;
    this.jobs = new Jobs(this.#bq, { outbox: new Outbox(this.#bq, store) });
    this.jobs.handle<{ text: string }>(REPORT, ({ text }) => {
      this.#texts.push(text);
      return text;
    });
  }

  async stateOf(id: string): Promise<string | undefined> {
    return (await this.jobs.status(id))?.state;
  }

  /** Relays all rows and runs their jobs. Returns the texts of those jobs, sorted. */
  async relayAndRun(): Promise<string[]> {
    await new OutboxRelay(this.#bq, this.#store).drain();
    await this.#bq.consume({ waitMs: 0 });
    return this.#texts.splice(0).sort();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#bq.close();
  }
}

/** Commits, rolls back and cancels a job, and asserts what readers and the handler see. */
export async function assertJobsFollowTransaction(
  store: SqlOutboxStore,
  transact: Transact,
): Promise<void> {
  await using app = new JobApp(store);
  const { jobs } = app;
  // These look like the placeholders and quotes of the drivers.
  const text = 'it\'s $1? :a \\ "é😀"';
  const committed = "it's-$1?:a\\%";

  await transact(async (transaction) => {
    await jobs.publish(REPORT, { text }, { transaction, messageId: committed });
    await jobs.publish(REPORT, { text: "duplicate" }, { transaction, messageId: committed });
  });
  let generatedId = "";
  await transact(async (transaction) => {
    generatedId = await jobs.publish(REPORT, { text: "cancelled" }, { transaction });
  });
  const rollback = transact(async (transaction) => {
    await jobs.publish(REPORT, { text: "undone" }, { transaction, messageId: "undone" });
    throw new Error("out of stock");
  });
  await assert.rejects(rollback, /out of stock/);

  // No relay has run yet.
  assert.equal((await store.backlog()).pending, 3);
  assert.equal(await app.stateOf(committed), "waiting");
  assert.equal(await app.stateOf(generatedId), "waiting");
  assert.equal(await app.stateOf("undone"), undefined);
  assert.equal(await jobs.cancel(generatedId), true);
  assert.equal(await app.stateOf(generatedId), "cancelled");

  assert.deepEqual(await app.relayAndRun(), [text]);
  assert.equal(await jobs.result(committed), text);
  assert.equal(await app.stateOf(generatedId), "cancelled");
  assert.equal(await app.stateOf("undone"), undefined);
  assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
}
