/**
 * Defines the service that the long run shares with its worker and relay processes.
 *
 * A _document_ is a job that is published in a transaction. A worker splits it into _pages_, which
 * are its parts, and joins their results. Each page makes one _call_ to an imaginary API, which has
 * quotas and a cap. A document's serial, `n`, determines its data and its _fate_.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, type RunOptions } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { Outbox, postgresStore, type SqlOutboxStore } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import { redis } from "@bq/redis";
import type pg from "pg";
import type { WorkerPlan } from "../plan.ts";
import { poolOf } from "../postgres.ts";

export const DOCUMENT = "urn:babel:documents:read";
export const PAGE = "urn:babel:documents:read-page";

export type Document = { n: number; customer: string; file: string };
export type Page = Document & { page: number; tokens: number };

/** Every marked value, result and progress contains this text, so no server may ever store it. */
export const SECRET = "confidential";
/** Every message has this unmarked field, so a search for clear text must be able to find it. */
export const UNMARKED_FIELD = '"customer":"customer-';

/** Documents arrive in _bursts_ of this size, each of which exceeds the quotas and the cap. */
export const BURST_SIZE = 20;
/** How long done jobs and published outbox rows are kept. */
export const KEEP_MS = 60_000;
/** The lease of messages and outbox rows. Permits have no shorter one. */
export const LEASE_MS = 15_000;

export const QUEUES = ["paid", "free"] as const;
export const QUOTA_PERIOD_MS = 10_000;
export const TOKENS_PER_PERIOD = 16_000;
export const CALLS_PER_CUSTOMER_AND_PERIOD = 18;
export const CONCURRENT_CALLS_PER_CUSTOMER = 2;

const SHARED_QUOTA = { perMs: QUOTA_PERIOD_MS, shared: true };

export const WORKER_OPTIONS: RunOptions = {
  priority: { paid: 3, free: 1 },
  concurrency: {
    max: 4,
    key: ({ data }) => data.customer,
    shared: { perKey: CONCURRENT_CALLS_PER_CUSTOMER },
  },
  rateLimit: [
    {
      ...SHARED_QUOTA,
      name: "tokens",
      max: TOKENS_PER_PERIOD,
      cost: ({ data }) => data.tokens ?? 0,
    },
    {
      ...SHARED_QUOTA,
      name: "calls",
      max: CALLS_PER_CUSTOMER_AND_PERIOD,
      key: ({ data }) => data.customer,
      cost: ({ urn }) => urn === PAGE ? 1 : 0,
    },
  ],
};

export type Fate =
  | "succeeds"
  | "a page fails once"
  | "a page is broken"
  | "rolled back"
  | "cancelled after the commit"
  | "cancelled in mid-work"
  | "erased in mid-work";

/** The fates by position in a burst. The other documents succeed. */
const FATES: Readonly<Record<number, Fate>> = {
  1: "erased in mid-work",
  3: "rolled back",
  5: "cancelled after the commit",
  8: "a page fails once",
  11: "a page is broken",
  13: "rolled back",
  15: "cancelled in mid-work",
};

export function fateOf(n: number): Fate {
  return FATES[n % BURST_SIZE] ?? "succeeds";
}

export function idOf(n: number): string {
  return `document-${n}`;
}

/** Each burst has three new customers, so that whatever is kept for a key would pile up. */
export function documentOf(n: number): Document {
  const customer = `customer-${Math.floor(n / BURST_SIZE)}-${n % 3}`;
  return { n, customer, file: `${SECRET}-${n}.pdf` };
}

export function queueOf(n: number): string {
  return n % 3 === 0 ? "free" : "paid";
}

/** A document has 3 to 6 pages, which cost 100 to 500 tokens each. */
export function pagesOf(document: Document): Page[] {
  return Array.from(
    { length: 3 + document.n % 4 },
    (_, page) => ({ ...document, page, tokens: 100 * (1 + (document.n + page) % 5) }),
  );
}

export function textOf({ file, page }: Page): string {
  return `page ${page} of ${file}`;
}

export interface Service {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  readonly pool: pg.Pool;
  readonly store: SqlOutboxStore;
  close(): Promise<void>;
}

const SCHEMA = {
  type: "object",
  properties: { file: { type: "string", "x-gdpr-sensitive": true } },
};

/** Redis, at `url`, is the broker and the companion. PostgreSQL, at `storeUrl`, has the outbox. */
export function createService(
  { url, storeUrl }: Pick<WorkerPlan, "url" | "storeUrl">,
  options: BabelQueueOptions,
): Service {
  const pool = poolOf(storeUrl);
  const store = postgresStore(pool, { keepPublishedMs: KEEP_MS });
  const bq = new BabelQueue(redis(url, { retryAfterMs: LEASE_MS }), {
    companion: true,
    ...options,
  });
  bq.use(gdpr({
    schemas: mapProvider({ [DOCUMENT]: SCHEMA, [PAGE]: SCHEMA }),
    cipher: new AesGcmCipher(new Uint8Array(32).fill(7)),
  }));
  const jobs = new Jobs(bq, { outbox: new Outbox(bq, store), keepMs: KEEP_MS });
  return { bq, jobs, pool, store, close: () => bq.close().then(() => pool.end()) };
}
