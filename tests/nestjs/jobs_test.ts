/**
 * Tests jobs that a NestJS provider registers in `onModuleInit`, as `docs/guides/nestjs.md` shows.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue } from "@bq/core";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { sqliteExecutor } from "@bq/core/sql";
import { test } from "../fixtures/harness.ts";
import { queueModule, startApp } from "./fixture.ts";

const BOOK = "urn:babel:books:bind";
const CHAPTER = "urn:babel:books:chapter";
const PAGE = "urn:babel:books:page";

class Books {
  readonly jobs: Jobs;

  constructor(bq: BabelQueue) {
    this.jobs = new Jobs(bq);
  }

  onModuleInit(): void {
    const join = async (_: unknown, ctx: JobContext) =>
      (await ctx.parts()).map(({ result }) => result);
    this.jobs.handle(BOOK, join, { after: () => [{ message: CHAPTER, data: {} }] });
    this.jobs.handle(CHAPTER, join, {
      after: () => [1, 2].map((page) => ({ message: PAGE, data: { page } })),
    });
    this.jobs.handle(PAGE, ({ page }) => page);
  }
}

test("a provider's job creates nested parts, and joins their results", async () => {
  const useFactory = (bq: BabelQueue) => new Books(bq);
  const app = await startApp({
    imports: [queueModule({ companion: true, worker: { concurrency: 1 } })],
    providers: [{ provide: Books, inject: [BabelQueue], useFactory }],
  });
  try {
    const { jobs } = app.get(Books);
    assert.deepEqual(await jobs.result(await jobs.publish(BOOK, {})), [[1, 2]]);
  } finally {
    await app.close();
  }
});

class Library {
  readonly database = new DatabaseSync(":memory:");
  readonly jobs: Jobs;
  readonly #store = sqliteStore(this.database);
  readonly #relay: OutboxRelay;
  readonly #stop = new AbortController();
  #relaying: Promise<void> | undefined;

  constructor(bq: BabelQueue) {
    this.jobs = new Jobs(bq, { outbox: new Outbox(bq, this.#store) });
    this.#relay = new OutboxRelay(bq, this.#store);
  }

  async onModuleInit(): Promise<void> {
    await this.#store.migrate();
    this.jobs.handle(PAGE, ({ page }) => page);
  }

  onApplicationBootstrap(): void {
    this.#relaying = this.#relay.run({ signal: this.#stop.signal });
  }

  async onModuleDestroy(): Promise<void> {
    this.#stop.abort();
    await this.#relaying;
    this.database.close();
  }
}

test("a provider's job runs if its transaction commits, and not after a rollback", async () => {
  const useFactory = (bq: BabelQueue) => new Library(bq);
  const app = await startApp({
    imports: [queueModule({ companion: true, worker: true })],
    providers: [{ provide: Library, inject: [BabelQueue], useFactory }],
  });
  try {
    const { jobs, database } = app.get(Library);
    const executor = sqliteExecutor(database);
    const rolledBack = executor.transaction(async (transaction) => {
      await jobs.publish(PAGE, { page: 1 }, { transaction, messageId: "rolled-back" });
      throw new Error("out of paper");
    });
    await assert.rejects(rolledBack, /out of paper/);
    const id = await executor.transaction((transaction) =>
      jobs.publish(PAGE, { page: 2 }, { transaction })
    );

    assert.equal(await jobs.result(id), 2);
    assert.equal(await jobs.status("rolled-back"), undefined);
  } finally {
    await app.close();
  }
});
