/**
 * The inspector's web pages that show queues and messages, and their downloads.
 *
 * Most requests name a `MessageLocation`: the messages of a queue, its dead letters, or its _timers_. Timers
 * are delayed messages that wait in the _companion_, a database alongside the broker. The parameter
 * `where` is a filter, and `ref` identifies one message. `Site` has the client and the caches that
 * all pages share.
 *
 * Some brokers cannot peek. Browsing them means receiving messages and requeuing them, with side
 * effects that `site.receiveWarning` describes. `Consents` asks the user first.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import {
  exportMessages,
  type Filter,
  FilterError,
  type FindResult,
  type FoundMessage,
  groups,
  type Look,
  parseFilter,
  search,
  type SearchOptions,
  searchTimers,
  whyEmpty,
} from "@bq/core/operations";
import type { Context, Hono } from "hono";
import { html, raw } from "hono/html";
import { HTTPException } from "hono/http-exception";
import { parseLabel } from "../text/label.ts";
import { redact } from "../text/secrets.ts";
import { unseenText, unsureText } from "../text/words.ts";
import { Consents } from "./consent.ts";
import { DelayCounts } from "./delay_counts.ts";
import { withWarningListener } from "./filter_warnings.ts";
import { TimerJobs } from "./job_lookup.ts";
import { listNewest } from "./newest.ts";
import type { MessageLocation, Site } from "./site.ts";
import { searchQueuesForId, tryWithin } from "./tracing.ts";
import { filterProblem } from "./views/error.ts";
import type { Html } from "./views/format.ts";
import { cachedBrowseResult, warningList } from "./views/layout.ts";
import { timerJobMark } from "./views/job_timer.ts";
import { messageDetails, messagePage } from "./views/message.ts";
import { overviewPage } from "./views/overview.ts";
import {
  canSelectRows,
  causeList,
  messageList,
  messageRow,
  queuePage,
  type QueueView,
} from "./views/queue.ts";
import { atResults } from "./views/pager.ts";
import { scheduleList } from "./views/schedules.ts";
import { traceList } from "./views/trace.ts";

const PAGE_SIZE = 50;

/** How long a message's page searches for the other messages of its trace. */
const TRACE_TIMEOUT_MS = 2_000;

export function addReadRoutes(app: Hono, site: Site): void {
  const getAndPost = ["GET", "POST"];
  const consents = new Consents(site);
  const delayCounts = new DelayCounts(site);

  app.get("/", async (c) => {
    const counted = await site.allStats();
    const overview = { ...counted, rows: await delayCounts.addTo(counted.rows) };
    const isEmpty = overview.rows.every((row) =>
      !row.ready && !row.delayed && !row.inFlight && !row.deadLetters
    );
    // An open page polls with the parameter `live`. A poll needs only the counts, so skip the
    // diagnosis of why all queues are empty.
    const shouldExplain = isEmpty && c.req.query("live") === undefined;
    const emptyReasons = shouldExplain ? await whyEmpty(site.bq, site.options.queues ?? []) : [];
    // The companion also stores the schedules, so do not wait for it a second time if it is down.
    let { companionError } = overview;
    const schedules = companionError ? [] : await site.schedules().catch((error) => {
      companionError = error;
      return [];
    });
    return c.html(
      overviewPage(
        site,
        { ...overview, companionError, page: c.req.query("page") },
        emptyReasons,
        scheduleList(site, schedules),
      ),
    );
  });

  // The counts above a queue's list, which an open page polls.
  app.get("/numbers", async (c) => {
    const place = placeOf(c, site);
    const row = await site.queueStats(place.queue);
    const minutes = await site.lastHour(row);
    return c.html(queuePage(site, { place, tab: "list", where: "", row, minutes }, raw("")));
  });

  // The two tabs of a queue: its dead letters grouped by the cause of their failure, and the list
  // of messages.
  app.on(getAndPost, "/:tab{causes|messages}", async (c) => {
    const tab = c.req.param("tab") === "causes" ? "causes" : "list";
    const place = {
      ...placeOf(c, site),
      ...(tab === "causes" ? { dead: true, timers: false } : {}),
    };
    // The filter form comes here first. If its own URL had the fragment, submitting the same filter
    // again would only scroll, and not reload the list.
    const { submitted, ...query } = c.req.query();
    if (submitted) return c.redirect(atResults(site.link(c.req.param("tab"), query)), 303);
    const where = c.req.query("where")?.trim() ?? "";
    const row = await site.queueStats(place.queue);
    site.noteOpened(row);
    const newest = tab === "list" && !place.timers && c.req.query("newest") === "true";
    const view = {
      place,
      tab,
      where,
      newest,
      row,
      minutes: await site.lastHour(row),
    } as const;
    try {
      parseFilter(where);
    } catch (error) {
      if (!(error instanceof FilterError)) throw error;
      // `true` marks the filter field as invalid.
      return c.html(queuePage(site, view, filterProblem(error), true), 400);
    }
    return await browseWithConsent(
      c,
      site,
      consents,
      place,
      (content) => queuePage(site, view, content),
      async (browseOptions, warn) => {
        const bq = where === "" ? site.bq : withWarningListener(site.bq, warn);
        if (tab === "list") {
          const schedules = place.timers && scheduleList(site, await site.schedules([place.queue]));
          return html`${schedules}${await renderList(
            site,
            bq,
            view,
            c.req.query("after"),
            browseOptions,
          )}`;
        }
        const causes = await groups(bq, site.nameOf(place), { ...browseOptions, where });
        return await explainIfEmpty(site, place, causes.matched, causeList(site, view, causes));
      },
    );
  });

  app.on(getAndPost, "/message", async (c) => {
    const place = placeOf(c, site);
    const ref = c.req.query("ref") ?? "";
    const showsStored = c.req.query("stored") === "true";
    const toPage = (content: Html): Html => messagePage(site, place, content);
    // On a broker that cannot peek, a list caches its messages, so opening one needs no receive.
    const cached = c.req.method === "POST" ? undefined : site.recall(place, ref);
    if (cached !== undefined) {
      const details = messageDetails(site, place, cached.message, null, showsStored);
      const pageUrl = site.link("message", { ...place, ref, stored: showsStored });
      // The message may have left its queue since, so the page says when it was last seen.
      return c.html(
        toPage(cachedBrowseResult(site, pageUrl, site.receiveWarning!, cached.atMs, details)),
      );
    }
    return await browseWithConsent(
      c,
      site,
      consents,
      place,
      toPage,
      async (browseOptions) => {
        const message = await findMessage(site, place, ref, browseOptions);
        const trace = await renderInlineTrace(site, place, message);
        return messageDetails(site, place, message, trace, showsStored);
      },
    );
  });

  app.get("/bytes", async (c) => {
    const { body, queue, ref } = await findWithoutReceiving(
      site,
      placeOf(c, site),
      c.req.query("ref") ?? "",
    );
    const headers = downloadHeaders(site, `${queue}-${ref}`, "bin");
    return new Response(body as Uint8Array<ArrayBuffer>, { headers });
  });

  // Exports what the drop `plan` will remove, or else the messages that match `where`.
  app.get("/export", async (c) => {
    const where = parseFilter(c.req.query("where") ?? "");
    const planId = c.req.query("plan");
    const place = placeOf(c, site);
    const queue = site.nameOf(place);
    await site.connect();
    const lines = planId === undefined
      ? exportMatches(site, place, where, c.req.raw.signal)
      : site.plans.exportLines(planId, queue);
    // Read the first line before responding, so that an error becomes a page, not a broken file.
    let nextLine = await lines.next();
    if (c.req.method === "HEAD") await lines.return?.();
    const body = new ReadableStream<Uint8Array>({
      async pull(controller): Promise<void> {
        if (nextLine.done) return controller.close();
        controller.enqueue(new TextEncoder().encode(`${nextLine.value}\n`));
        nextLine = await lines.next();
      },
      cancel: async (): Promise<void> => void await lines.return?.(),
    });
    return new Response(body, {
      headers: downloadHeaders(site, place.timers ? `${queue}-timers` : queue, "ndjson"),
    });
  });
}

/**
 * Yields the export lines of a list. For timers, they are the lines of what "Drop matches" would
 * remove, because a drop also takes along parent jobs that are not in the list.
 */
async function* exportMatches(
  site: Site,
  place: MessageLocation,
  where: Filter,
  signal: AbortSignal,
): AsyncIterableIterator<string> {
  if (!place.timers) return yield* exportMessages(site.bq, site.nameOf(place), { where });
  const plan = await site.planDropTimers(place.queue, { where, signal });
  yield* plan.exportLines!();
}

/** Reads the place from the query string. Throws if this inspector may not open its queue. */
export function placeOf(c: Context, site: Site): MessageLocation {
  const queue = site.requireAllowedQueue(c.req.query("queue"));
  const dead = c.req.query("dead") === "true";
  return { queue, dead, timers: !dead && c.req.query("timers") === "true" };
}

function messagesAt(
  site: Site,
  place: MessageLocation,
  options: SearchOptions,
  bq: BabelQueue = site.bq,
): AsyncIterable<FoundMessage> {
  if (!place.timers) return search(bq, site.nameOf(place), options);
  // These callbacks report messages that a search misses because consumers hold them. That cannot
  // happen to timers.
  const { onUnseen: _unseen, onUnsure: _unsure, ...timerOptions } = options;
  return searchTimers(bq, site.nameOf(place), timerOptions);
}

/**
 * Returns a message by peeking, or from the cache if the broker cannot peek.
 *
 * @throws {HTTPException} 404 if the message is gone, and 410 if it is not in the cache.
 */
export async function findWithoutReceiving(
  site: Site,
  place: MessageLocation,
  ref: string,
): Promise<FoundMessage> {
  const message = site.receiveWarningFor(place) === undefined
    ? await findMessage(site, place, ref, {})
    : site.recall(place, ref)?.message;
  if (message !== undefined) return message;
  const text =
    "Cannot show this message: it is not in the inspector's cache, and this broker cannot show " +
    "a message without receiving it. Go back and reload the list, then open the message again.";
  throw new HTTPException(410, { message: text });
}

/**
 * Responds with a page whose content needs browsing, and asks first if that has side effects.
 *
 * @param place Where the content is. If browsing it has no side effects, there is no prompt.
 * @param toPage Wraps the content, or the confirmation prompt, in the page's layout.
 * @param renderContent Browses with the given options, and returns the content. Its `warn` adds a
 *   warning above the content.
 */
async function browseWithConsent(
  c: Context,
  site: Site,
  consents: Consents,
  place: MessageLocation,
  toPage: (content: Html) => Html,
  renderContent: (browseOptions: Look, warn: (text: string) => void) => Promise<Html>,
): Promise<Response> {
  const { signal } = c.req.raw;
  const receiveWarning = site.receiveWarningFor(place);
  const renderWithWarnings = async (receive: boolean): Promise<Html> => {
    const warnings = new Set<string>();
    const content = await renderContent({
      signal,
      ...(receive && { receive }),
      // A search cannot see messages that consumers hold. `onUnseen` gets their number. If the
      // broker cannot count them, `onUnsure` gets the number of workers that may hold some.
      onUnseen: (count) => warnings.add(unseenText(count)),
      onUnsure: (workers) => warnings.add(unsureText(workers)),
    }, (text) => warnings.add(redact(text)));
    return html`${warningList(site, [...warnings])}${content}`;
  };
  if (receiveWarning === undefined) return c.html(toPage(await renderWithWarnings(false)));
  return await consents.respond(c, place, receiveWarning, toPage, () => renderWithWarnings(true));
}

/** Renders one page of messages, starting after the cursor `after`. */
async function renderList(
  site: Site,
  bq: BabelQueue,
  { place, where, row, newest = false }: QueueView,
  after: string | undefined,
  browseOptions: Look,
): Promise<Html> {
  // One extra message shows whether there is a next page.
  const max = PAGE_SIZE + 1;
  const timerJobs = place.timers ? new TimerJobs() : undefined;
  const renderRow = (message: FoundMessage): Html => {
    site.remember(message);
    const jobMark = timerJobs?.jobOf(message).then((job) => timerJobMark(site, job));
    return messageRow(site, place, message, canSelectRows(site, place), jobMark);
  };
  // Render messages as they arrive, so that fifty large bodies are never in memory together.
  const entries = newest
    ? await listNewest(
      messagesAt(site, place, { ...browseOptions, where }, bq),
      max,
      after,
      renderRow,
    )
    : await Array.fromAsync(
      messagesAt(site, place, { ...browseOptions, where, max, ...(after ? { after } : {}) }, bq),
      (message) => ({ cursor: message.cursor, row: renderRow(message) }),
    );
  await timerJobs?.load(site, browseOptions.signal);
  const shown = entries.slice(0, PAGE_SIZE);
  const rows = shown.map(({ row }) => row);
  const paging = {
    isFirstPage: !after,
    hasMore: entries.length === max,
    cursor: shown.at(-1)?.cursor,
  };
  return await explainIfEmpty(
    site,
    place,
    rows.length,
    messageList(site, { place, where, row, rows, newest, ...paging }),
  );
}

/** If no message was found, puts the likely reasons above the content. */
async function explainIfEmpty(
  site: Site,
  place: MessageLocation,
  count: number,
  content: Html,
): Promise<Html> {
  if (count > 0 || place.timers) return content;
  return html`${warningList(site, await whyEmpty(site.bq, [site.nameOf(place)]))}${content}`;
}

async function findMessage(
  site: Site,
  place: MessageLocation,
  ref: string,
  browseOptions: Look,
): Promise<FoundMessage> {
  const queue = site.nameOf(place);
  await site.connect();
  for await (
    const message of messagesAt(site, place, { ...browseOptions, where: refFilter(ref), max: 1 })
  ) {
    site.remember(message);
    return message;
  }
  site.forget({ queue, ref });
  // A fair queue's backlog is in the companion, and a search skips it during an outage.
  const companionError = !place.dead && !place.timers &&
    (await site.stats([place.queue]))[0]!.timersError;
  if (companionError) throw companionError;
  const message = place.timers
    ? `Cannot find this timer for '${queue}': it was released or cancelled.`
    : `Cannot find this message in '${queue}': it was handled, redriven or dropped.`;
  throw new HTTPException(404, { message });
}

/** Returns the filter that selects one message. Refuses a `ref` that could add other terms. */
export function refFilter(ref: string): string {
  if (/^[\w.~:-]+$/.test(ref)) return `ref:${ref}`;
  throw new HTTPException(400, { message: "Cannot find this message: the URL is incomplete." });
}

/**
 * Renders the messages that share this message's trace id. Returns null if there is no trace id, or
 * if the search would have to receive, fails or times out. The page then only links to the trace.
 */
async function renderInlineTrace(
  site: Site,
  place: MessageLocation,
  message: FoundMessage,
): Promise<Html | null> {
  if (site.receiveWarning !== undefined || message.traceId === "") return null;
  const searchTrace = (signal: AbortSignal): Promise<FindResult> =>
    searchQueuesForId(site, message.traceId, place.queue, { signal });
  // An error can be ignored here, because the linked page repeats the search and reports it.
  const result = await tryWithin(site, TRACE_TIMEOUT_MS, searchTrace);
  return result ? traceList(site, message.traceId, result, message) : null;
}

/** Returns download headers. The file name has the inspector's label, `subject` and the time. */
function downloadHeaders(site: Site, subject: string, extension: string): Record<string, string> {
  const { label } = site.options;
  const time = new Date(site.now()).toISOString().replace(/[-:]|\.\d+/g, "");
  const prefix = label === undefined ? subject : `${parseLabel(label).text}-${subject}`;
  const name = `${prefix.replace(/^\.|[^\w.-]/g, "_").slice(0, 180)}-${time}.${extension}`;
  return {
    "content-type": "application/octet-stream",
    "content-disposition": `attachment; filename="${name}"`,
  };
}
