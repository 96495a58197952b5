/**
 * The search for a message. A long one runs on while its page shows the progress.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core";
import {
  findJob,
  findMessages,
  type FindOptions,
  type FindResult,
  hasCompanion,
  type JobDetails,
} from "@bq/core/operations";
import type { Hono } from "hono";
import { html } from "hono/html";
import { HTTPException } from "hono/http-exception";
import { Shelf } from "./shelf.ts";
import type { Site } from "./site.ts";
import type { Html } from "./views/format.ts";
import { jobStatusPage } from "./views/job_status.ts";
import { askToLook, lookedAt } from "./views/layout.ts";
import { searchingPage, traceList, tracePage } from "./views/trace.ts";

/** How long a request waits for a search before it shows the progress. */
const WAIT_MS = 2_000;

/** A search ends when its page has not asked for so long. */
const ABANDONED_MS = 60_000;

const MAX_KEPT = 20;

/** A search that runs or has ended. */
interface Run {
  /** The address that has started it. */
  readonly of: string;
  readonly atMs: number;
  readonly content: Promise<Html>;
  readonly progress: { examined: number; queue: string; askedAtMs: number };
}

/** Adds the page. Where looking means receiving, a GET searches only the companion. */
export function addTracing(app: Hono, site: Site): void {
  const runs = new Shelf<Run>(site.bq.internals.clock, MAX_KEPT);

  app.on(["GET", "POST"], "/trace", async (c) => {
    const id = c.req.query("id")?.trim() ?? "";
    if (id === "") {
      throw new HTTPException(400, { message: "Cannot find a message: no id is given." });
    }
    const queue = c.req.query("queue") && site.allowed(c.req.query("queue"));
    const query = { id, queue, all: c.req.query("all") === "true" };
    const here = site.link("trace", query);

    // A record is one read, and the search reads every timer. The job's page leads on to the search.
    const isFirst = c.req.method !== "POST" && !c.req.query("look") && !c.req.query("messages");
    const job = isFirst ? await jobWith(site, id) : undefined;
    if (job !== undefined) return c.html(jobStatusPage(site, job));

    const start = (receive: FindOptions["receive"]): Run => {
      const progress = { examined: 0, queue: "", askedAtMs: site.now() };
      const onProgress = (examined: number, queue: string): void => {
        Object.assign(progress, { examined, queue });
        if (site.now() - progress.askedAtMs < ABANDONED_MS) return;
        const message = "Cannot finish the search: its page was closed. Search again.";
        throw new HTTPException(410, { message });
      };
      const content = findOn(site, id, queue, { receive, onProgress }).then((result) => {
        const skipped = result.gaps.some(({ reason }) => reason === "needsReceive");
        const more = receive
          ? askToLook(
            site.link("trace", { ...query, all: true }),
            site.receiveWarning!,
            "Search live queues",
          )
          : askToLook(
            site.link("trace", { id, queue }),
            site.receiveWarning!,
            "Search the dead letters",
          );
        return html`${traceList(site, result)}${skipped && more}`;
      });
      // The request that shows the result reports a failure.
      content.catch(() => {});
      return { of: here, atMs: site.now(), content, progress };
    };

    const kept = c.req.method === "POST" ? undefined : runs.get(c.req.query("look") ?? "");
    if (kept?.of === here) {
      kept.progress.askedAtMs = site.now();
      const content = await within(site, WAIT_MS / 4, kept.content);
      if (content === undefined) return c.html(searchingPage(site, id, kept.progress));
      return c.html(
        tracePage(site, id, lookedAt(site, here, site.receiveWarning ?? "", kept.atMs, content)),
      );
    }
    const receives = c.req.method === "POST" && site.receiveWarning !== undefined;
    const run = start(receives && (query.all || "deadLetters"));
    const content = await within(site, WAIT_MS, run.content);
    if (content !== undefined && !receives) return c.html(tracePage(site, id, content));
    // A refresh of the new address does not search again.
    const look = crypto.randomUUID();
    runs.set(look, run);
    return c.redirect(site.link("trace", { ...query, look }), 303);
  });
}

/** An id that was cancelled before it had a record has no queue, and only a search can say more. */
async function jobWith(site: Site, id: string): Promise<JobDetails | undefined> {
  if (!hasCompanion(site.bq)) return undefined;
  const { queues } = site.options;
  const job = await tryWithin(site, WAIT_MS, (signal) => findJob(site.bq, id, { queues, signal }));
  return job?.queue === null ? undefined : job;
}

/** Searches the queues of this inspector; where the broker cannot list them, the client's own and `from`. */
export async function findOn(
  site: Site,
  id: string,
  from: string | undefined,
  options: FindOptions,
): Promise<FindResult> {
  await site.connect();
  try {
    return await findMessages(site.bq, id, { ...options, queues: site.options.queues });
  } catch (error) {
    const isUnsupported = error instanceof BabelQueueError && error.code === "unsupported";
    if (!isUnsupported || site.options.queues) throw error;
    const queues = [from || [], site.bq.internals.queue].flat();
    return await findMessages(site.bq, id, { ...options, queues });
  }
}

/** Waits for a result; undefined when it takes longer. */
async function within<T>(site: Site, ms: number, result: Promise<T>): Promise<T | undefined> {
  const ended = new AbortController();
  const late = site.bq.internals.clock.sleep(ms, ended.signal).then(() => undefined);
  return await Promise.race([result, late]).finally(() => ended.abort());
}

/** Runs a search that only adds to a page; undefined when it fails or takes too long. */
export async function tryWithin<T>(
  site: Site,
  ms: number,
  search: (signal: AbortSignal) => Promise<T>,
): Promise<T | undefined> {
  const ended = new AbortController();
  const result = search(ended.signal).catch(() => undefined);
  return await within(site, ms, result).finally(() => ended.abort());
}
