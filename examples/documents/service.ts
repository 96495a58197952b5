/**
 * A service that reads documents through an API with quotas. `main.ts` runs it.
 *
 * - A document's job creates one part for each page, and joins their texts.
 * - Paying customers go first.
 * - Over all workers, each customer has at most five calls in flight, and all share one rate limit.
 *
 * @module
 */

import { BabelQueue, memory, type RunOptions } from "@bq/core";
import { type JobContext, type JobPart, Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";

export const DOCUMENT = "urn:babel:documents:read";
const PAGE = "urn:babel:documents:read-page";

export type Document = { customer: string; pages: number };
export type Page = { customer: string; page: number };

/** Pass these to `bq.run` or `runWorker`. */
export const WORKER: RunOptions = {
  priority: ["paid", "free"],
  concurrency: { max: 20, key: ({ data }) => data.customer, shared: { perKey: 5 } },
  rateLimit: { max: 100, perMs: 1_000, shared: true },
};

/** Creates a client with both handlers. It uses Redis if there is a `url`, and otherwise memory. */
export function createService(
  readPage: (page: Page, signal: AbortSignal) => Promise<string>,
  url?: string,
): { bq: BabelQueue; jobs: Jobs } {
  const bq = new BabelQueue(url ? redis(url) : memory(), { companion: true });
  const jobs = new Jobs(bq);
  jobs.handle<Page>(PAGE, (page, ctx) => readPage(page, ctx.signal));
  jobs.handle<Document>(DOCUMENT, join, { after: split });
  return { bq, jobs };
}

/** The parts go to their parent's queue, and so get its priority. */
function split({ customer, pages }: Document): JobPart[] {
  const numbers = Array.from({ length: pages }, (_, index) => index + 1);
  return numbers.map((page) => ({ message: PAGE, data: { customer, page } }));
}

/** Runs only if every page is done. */
async function join(_: Document, ctx: JobContext): Promise<string[]> {
  return (await ctx.parts<string>()).map((part) => part.result!);
}
