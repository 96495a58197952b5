/**
 * Tests jobs that a NestJS provider registers in `onModuleInit`, as `docs/guides/nestjs.md` shows.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { type JobContext, Jobs } from "@bq/core/jobs";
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
