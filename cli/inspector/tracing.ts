/**
 * The inspector's `/trace` page, which searches the queues for messages by id or trace id.
 *
 * A search that finishes quickly is shown directly. A slow one continues in the background, and the
 * browser is redirected to a URL whose `look` parameter identifies the search. That page polls for
 * the progress and then shows the result.
 *
 * Some brokers can browse only by receiving messages, which has side effects. There a GET searches
 * only the _companion_ (the database alongside the broker), and a button searches the broker.
 * The button's POST always redirects to a `look` URL, so that a refresh does not receive again.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core";
import {
  findMessages,
  type FindOptions,
  type FindResult,
  hasCompanion,
  type JobDetails,
  type SearchGap,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import type { Hono } from "hono";
import { html } from "hono/html";
import { HTTPException } from "hono/http-exception";
import { isUnfinished } from "../text/job_words.ts";
import { type SearchResult, spellingsOf, withoutQuotes } from "../text/search_words.ts";
import { ExpiringCache } from "./cache.ts";
import { findJobForPage } from "./job_lookup.ts";
import type { Site } from "./site.ts";
import type { Html } from "./views/format.ts";
import { jobStatusPage } from "./views/job_status.ts";
import { browseConsentPrompt, cachedBrowseResult } from "./views/layout.ts";
import { searchingPage, traceList, tracePage } from "./views/trace.ts";

/** How long a request waits for a search before it shows the progress. */
const RESULT_WAIT_MS = 2_000;

/** A background search is aborted when its page has not polled for this long. */
const ABANDON_AFTER_MS = 60_000;

const MAX_CACHED_SEARCHES = 20;

const UNLISTED_QUEUES: SearchGap = {
  kind: "queue",
  queue: null,
  reason: "hidden",
  text: "this broker cannot list its queues. Open a queue's page and search again, or name the " +
    "queues when you start the inspector",
};

/** The parameters of the page. */
type TraceQuery = {
  readonly id: string;
  /** The queue to search if the broker cannot list its queues. */
  readonly queue: string | undefined;
  /** True if the operator has agreed to receive from live queues too. */
  readonly all: boolean;
};

/** The queues that a search may browse by receiving their messages. */
type ReceiveScope = "none" | "deadLetters" | "allQueues";

const RECEIVE_OPTION_BY_SCOPE: Record<ReceiveScope, FindOptions["receive"]> = {
  none: false,
  deadLetters: "deadLetters",
  allQueues: true,
};

/** A running or finished search. */
interface Search {
  /** The URL of the page that started the search. */
  readonly pageUrl: string;
  readonly atMs: number;
  readonly content: Promise<Html>;
  /** The number of messages examined, the current queue, and when the page last polled. */
  readonly progress: { examined: number; queue: string; askedAtMs: number };
}

/** The result of looking up an id as a job. */
interface JobLookup extends Pick<SearchResult, "outboxGap"> {
  readonly job?: JobDetails | undefined;
}

export function addTraceRoutes(app: Hono, site: Site): void {
  const searches = new ExpiringCache<Search>(site.bq.internals.clock, MAX_CACHED_SEARCHES);

  app.on(["GET", "POST"], "/trace", async (c) => {
    const id = c.req.query("id")?.trim() ?? "";
    if (id === "") {
      throw new HTTPException(400, { message: "Cannot find a message: no id was given." });
    }
    const queue = c.req.query("queue") && site.requireAllowedQueue(c.req.query("queue"));
    const query: TraceQuery = { id, queue, all: c.req.query("all") === "true" };
    const pageUrl = site.link("trace", query);

    const cached = c.req.method === "POST" ? undefined : searches.get(c.req.query("look") ?? "");
    if (cached?.pageUrl === pageUrl) {
      cached.progress.askedAtMs = site.now();
      const content = await waitUpTo(site, RESULT_WAIT_MS / 4, cached.content);
      if (content === undefined) return c.html(searchingPage(site, id, cached.progress));
      return c.html(
        tracePage(
          site,
          id,
          cachedBrowseResult(site, pageUrl, site.receiveWarning ?? "", cached.atMs, content),
        ),
      );
    }

    // If the id belongs to a job, show the job instead: its record takes one read, whereas a search
    // reads every timer (delayed message in the companion). The job's page links back here with
    // `messages` set, to force the search.
    const mayShowJob = c.req.method !== "POST" && !c.req.query("look") && !c.req.query("messages");
    // A job in the outbox has no message or record yet, so only this lookup can find it.
    const { job, outboxGap } = mayShowJob || site.options.outbox ? await tryFindJob(site, id) : {};
    if (job && (mayShowJob || job.outboxRow)) return c.html(jobStatusPage(site, job));

    const scope = receiveScopeOf(site, c.req.method, query);
    const search = startSearch(site, query, scope, outboxGap);
    const content = await waitUpTo(site, RESULT_WAIT_MS, search.content);
    if (content !== undefined && scope === "none") return c.html(tracePage(site, id, content));
    const searchId = crypto.randomUUID();
    searches.set(searchId, search);
    return c.redirect(site.link("trace", { ...query, look: searchId }), 303);
  });
}

/** Only a button's POST may receive, and only on a broker that has no other way to browse. */
function receiveScopeOf(site: Site, method: string, { all }: TraceQuery): ReceiveScope {
  if (method !== "POST" || site.receiveWarning === undefined) return "none";
  return all ? "allQueues" : "deadLetters";
}

/** Starts a search in the background. `outboxGap` says why the outbox could not be checked. */
function startSearch(
  site: Site,
  query: TraceQuery,
  scope: ReceiveScope,
  outboxGap: JobLookup["outboxGap"],
): Search {
  const { id, queue } = query;
  const progress = { examined: 0, queue: "", askedAtMs: site.now() };
  const onProgress = (examined: number, queue: string): void => {
    Object.assign(progress, { examined, queue });
    if (site.now() - progress.askedAtMs < ABANDON_AFTER_MS) return;
    const message = "Cannot finish the search: its page was closed. Search again.";
    throw new HTTPException(410, { message });
  };
  const receive = RECEIVE_OPTION_BY_SCOPE[scope];
  const content = searchQueuesForId(site, id, queue, { receive, onProgress }).then((result) => {
    const hasSkippedQueues = result.gaps.some(({ reason }) => reason === "needsReceive");
    // While a job is unfinished, any row with its id in the outbox is a duplicate.
    const hasUnfinishedJob = result.jobs?.some(isUnfinished);
    const list = traceList(site, id, hasUnfinishedJob ? result : { ...result, outboxGap });
    return html`${list}${hasSkippedQueues && widerSearchPrompt(site, query, scope)}`;
  });
  // Avoid an unhandled rejection. The request that awaits the result reports the failure.
  content.catch(() => {});
  return { pageUrl: site.link("trace", query), atMs: site.now(), content, progress };
}

/** Renders the button that widens a search: first to the dead letters, then to live queues. */
function widerSearchPrompt(site: Site, { id, queue }: TraceQuery, scope: ReceiveScope): Html {
  const warning = site.receiveWarning!;
  return scope === "none"
    ? browseConsentPrompt(site.link("trace", { id, queue }), warning, "Search the dead letters")
    : browseConsentPrompt(
      site.link("trace", { id, queue, all: true }),
      warning,
      "Search live queues",
    );
}

/**
 * Looks up the job with this id. A job that was cancelled before it had a record has no queue, and
 * is ignored, because only a search can tell more about it.
 */
async function tryFindJob(site: Site, id: string): Promise<JobLookup> {
  if (!hasCompanion(site.bq)) return {};
  const toFailedLookup = (reason: string): JobLookup =>
    site.options.outbox ? { outboxGap: reason } : {};
  const lookup = await tryWithin(site, RESULT_WAIT_MS, async (signal): Promise<JobLookup> => {
    try {
      for (const spelling of new Set([id, withoutQuotes(id)])) {
        const job = await findJobForPage(site, spelling, signal);
        if (job === undefined) continue;
        return { job: job.queue === null ? undefined : job, outboxGap: job.outboxError?.message };
      }
      return {};
    } catch (error) {
      return toFailedLookup(messageOf(error));
    }
  });
  return lookup ?? toFailedLookup(`looking up the job took over ${RESULT_WAIT_MS / 1_000} s`);
}

/**
 * Searches this inspector's queues for an id. If none are configured and the broker cannot list its
 * queues, searches `fallbackQueue` and those that the inspector knows, and reports the rest as a gap.
 */
export async function searchQueuesForId(
  site: Site,
  id: string,
  fallbackQueue: string | undefined,
  options: FindOptions,
): Promise<FindResult> {
  await site.connect();
  try {
    return await findMessages(site.bq, spellingsOf(id), {
      ...options,
      queues: site.options.queues,
    });
  } catch (error) {
    const isUnsupported = error instanceof BabelQueueError && error.code === "unsupported";
    if (!isUnsupported || site.options.queues) throw error;
    const queues = [...new Set([fallbackQueue || [], await site.knownQueues()].flat())];
    const result = await findMessages(site.bq, spellingsOf(id), { ...options, queues });
    return { ...result, gaps: [...result.gaps, UNLISTED_QUEUES] };
  }
}

/** Waits up to `ms` for a result, and otherwise returns undefined. The work is not aborted. */
async function waitUpTo<T>(site: Site, ms: number, result: Promise<T>): Promise<T | undefined> {
  const timer = new AbortController();
  const timeout = site.bq.internals.clock.sleep(ms, timer.signal).then(() => undefined);
  return await Promise.race([result, timeout]).finally(() => timer.abort());
}

/** Runs an optional search for a page. Returns undefined if the search fails or times out. */
export async function tryWithin<T>(
  site: Site,
  ms: number,
  search: (signal: AbortSignal) => Promise<T>,
): Promise<T | undefined> {
  const controller = new AbortController();
  const result = search(controller.signal).catch(() => undefined);
  return await waitUpTo(site, ms, result).finally(() => controller.abort());
}
