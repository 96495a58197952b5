/**
 * A service that reads documents through an API with quotas. `main.ts` runs it.
 *
 * - An upload commits its row and its job in one transaction.
 * - A document's job creates one part for each page, and joins their texts.
 * - Paying customers go first.
 * - Over all workers, each customer has at most five calls in flight, and all share the API's limits
 *   on requests and tokens.
 * - File names and texts are encrypted in the outbox, the queues and the job records.
 *
 * @module
 */

import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory, type RunOptions } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { type JobContext, type JobPart, Jobs } from "@bq/core/jobs";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import { sqliteExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";

export const DOCUMENT = "urn:babel:documents:read";
const PAGE = "urn:babel:documents:read-page";

/** A high estimate, because a cost cannot be corrected after the call. */
const TOKENS_PER_PAGE = 1_500;

export type Document = { customer: string; file: string; pages: number };
export type Page = { customer: string; file: string; page: number; tokens: number };

export interface Service {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  /** Stores a document, and returns the id of its job. */
  upload(document: Document, queue: string): Promise<string>;
  /** Runs the worker and the outbox relay until `signal` aborts, and then closes the client. */
  run(signal: AbortSignal): Promise<void>;
}

/** A job's result is encrypted if its message has a marked field. The limits read unmarked ones. */
const SCHEMA = {
  type: "object",
  properties: { file: { type: "string", "x-gdpr-sensitive": true } },
};
const schemas = mapProvider({ [DOCUMENT]: SCHEMA, [PAGE]: SCHEMA });

const SHARED_PER_SECOND = { perMs: 1_000, shared: true };

/** Only pages call the API, so a document's split and join cost nothing. */
export const WORKER: RunOptions = {
  priority: ["paid", "free"],
  concurrency: { max: 20, key: ({ data }) => data.customer, shared: { perKey: 5 } },
  rateLimit: [
    { ...SHARED_PER_SECOND, name: "requests", max: 100, cost: ({ urn }) => urn === PAGE ? 1 : 0 },
    { ...SHARED_PER_SECOND, name: "tokens", max: 120_000, cost: ({ data }) => data.tokens ?? 0 },
  ],
};

/** Creates the service. It uses Redis if there is a `url`, and otherwise memory. */
export async function createService(
  readPage: (page: Page, signal: AbortSignal) => Promise<string>,
  key: string | Uint8Array,
  url?: string,
): Promise<Service> {
  const database = new DatabaseSync(":memory:");
  database.exec("CREATE TABLE documents (customer TEXT, file TEXT)");
  const store = sqliteStore(database);
  await store.migrate();

  const bq = new BabelQueue(url ? redis(url) : memory(), { companion: true });
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(key) }));
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, store) });
  jobs.handle<Page>(PAGE, (page, ctx) => readPage(page, ctx.signal));
  jobs.handle<Document>(DOCUMENT, join, { after: split });

  const upload: Service["upload"] = (document, queue) =>
    sqliteExecutor(database).transaction(async (tx) => {
      await tx.execute("INSERT INTO documents VALUES (?, ?)", [document.customer, document.file]);
      return await jobs.publish(DOCUMENT, document, { queue, transaction: tx });
    });
  async function run(signal: AbortSignal): Promise<void> {
    await Promise.all([bq.run({ ...WORKER, signal }), new OutboxRelay(bq, store).run({ signal })]);
    await bq.close();
  }
  return { bq, jobs, upload, run };
}

/** The parts go to their parent's queue, and so get its priority. */
function split({ customer, file, pages }: Document): JobPart[] {
  return Array.from({ length: pages }, (_, index) => ({
    message: PAGE,
    data: { customer, file, page: index + 1, tokens: TOKENS_PER_PAGE },
  }));
}

/** Runs only if every page is done. */
async function join(_: Document, ctx: JobContext): Promise<string[]> {
  return (await ctx.parts<string>()).map((part) => part.result!);
}
