/**
 * Provides a job that a worker _splits_: the `after` of a `DOCUMENT` returns one `PAGE` for each of
 * its `data.pages`, and its handler _joins_ their results.
 *
 * Pages go to the queue `pages`, so a test decides when they run.
 *
 * @module
 */

import { type BabelQueue, type JsonObject, NonRetriableError } from "@bq/core";
import type { JobHandleOptions, JobPart, Jobs } from "@bq/core/jobs";
import { text } from "../../fixtures/bytes.ts";
import type { Client, Fixture } from "./fixture.ts";

export const DOCUMENT = "urn:babel:documents:process";
export const PAGE = "urn:babel:documents:page";

/** Returns the pages numbered from 1 to `count`. */
export function pagesOf(count: unknown): JobPart[] {
  return Array.from(
    { length: Number(count) },
    (_, index) => ({ message: PAGE, data: { page: index + 1 }, queue: "pages" }),
  );
}

/** What the handlers of `handleDocuments` have done so far. */
export interface Documents {
  /** The number of calls of `after`, of the page's handler, and of the document's handler. */
  readonly runs: { splits: number; pages: number; joins: number };
  /** The number of calls of the document's `onFinalFailure`. */
  finalFailures: number;
  /** The number of the page that fails permanently, with the error "smudged". */
  smudgedPage: number | undefined;
}

/**
 * Registers both handlers. A page returns its number. A document returns each page's result, or its
 * state if it has no result.
 */
export function handleDocuments(jobs: Jobs, options: JobHandleOptions = {}): Documents {
  const { after = ({ pages }: JsonObject) => pagesOf(pages) } = options;
  const documents: Documents = {
    runs: { splits: 0, pages: 0, joins: 0 },
    finalFailures: 0,
    smudgedPage: undefined,
  };
  jobs.handle(PAGE, ({ page }) => {
    documents.runs.pages++;
    if (page === documents.smudgedPage) throw new NonRetriableError("smudged");
    return page;
  });
  jobs.handle(DOCUMENT, async (_, ctx) => {
    documents.runs.joins++;
    return (await ctx.parts()).map(({ state, result }) => result ?? state);
  }, {
    onFinalFailure: () => void documents.finalFailures++,
    ...options,
    after(data, ctx) {
      documents.runs.splits++;
      return after(data, ctx);
    },
  });
  return documents;
}

/** Runs a client's worker on these queues for `ms`, and stops it. */
export async function work(
  { bq, clock }: Pick<Client, "bq"> & Pick<Fixture, "clock">,
  queues: readonly string[] = ["default", "pages"],
  ms = 5_000,
): Promise<void> {
  const running = bq.run({ queues: Object.fromEntries(queues.map((queue) => [queue, 5])) });
  await clock.advance(ms);
  await Promise.all([bq.stop(), running, clock.advance(100)]);
}

/** Returns the bodies of a queue's messages. */
export async function bodiesOf(bq: BabelQueue, queue: string): Promise<string[]> {
  return (await Array.fromAsync(bq.peek(queue))).map(({ body }) => text(body));
}

/** Counts the messages and timers of both queues, and their dead letters. */
export async function countMessages(bq: BabelQueue): Promise<{ queued: number; dead: number }> {
  const count = async (...queues: string[]): Promise<number> => {
    const sizes = await Promise.all(queues.map((queue) => bq.size(queue)));
    return sizes.reduce((sum, { ready, delayed }) => sum + ready + (delayed ?? 0), 0);
  };
  return { queued: await count("default", "pages"), dead: await count("default.dlq", "pages.dlq") };
}
