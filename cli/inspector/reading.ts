/**
 * The routes that change nothing. Where looking means receiving, only a POST looks.
 *
 * @module
 */

import {
  exportMessages,
  exportTimers,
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
import { labelOf } from "../text/label.ts";
import { unseenText, unsureText } from "../text/words.ts";
import { newestOf } from "./newest.ts";
import type { Place, Site } from "./site.ts";
import { briefly, findOn } from "./tracing.ts";
import { filterProblem } from "./views/error.ts";
import type { Html } from "./views/format.ts";
import { askToLook, lookedAt, warningList } from "./views/layout.ts";
import { messageDetails, messagePage } from "./views/message.ts";
import { overviewPage } from "./views/overview.ts";
import {
  canPick,
  causeList,
  messageList,
  messageRow,
  queuePage,
  type QueueView,
} from "./views/queue.ts";
import { scheduleList } from "./views/schedules.ts";
import { traceList } from "./views/trace.ts";

const PAGE_SIZE = 50;

/** How long the page of a message looks for the rest of its trace. */
const TRACE_MS = 2_000;

/** Adds the pages that read. */
export function addReading(app: Hono, site: Site): void {
  const both = ["GET", "POST"];

  app.get("/", async (c) => {
    const all = await site.allStats();
    const isEmpty = all.rows.every((row) =>
      !row.ready && !row.delayed && !row.inFlight && !row.deadLetters
    );
    // An open page asks again and again, and needs only the numbers.
    const asks = isEmpty && c.req.query("live") === undefined;
    const causes = asks ? await whyEmpty(site.bq, site.options.queues ?? []) : [];
    // The numbers say when the companion is down, and the page does not wait for it twice.
    const isDown = all.rows.some(({ timers }) => timers === null);
    const schedules = isDown ? [] : await site.schedules().catch(() => []);
    return c.html(
      overviewPage(
        site,
        { ...all, page: c.req.query("page") },
        causes,
        scheduleList(site, schedules),
      ),
    );
  });

  // The numbers above a list, which an open page asks for again and again.
  app.get("/numbers", async (c) => {
    const place = placeOf(c, site);
    const [row] = await site.stats([place.queue]);
    const minutes = await site.lastHour(row!);
    return c.html(queuePage(site, { place, tab: "list", where: "", row: row!, minutes }, raw("")));
  });

  app.on(both, "/:tab{causes|messages}", async (c) => {
    const tab = c.req.param("tab") === "causes" ? "causes" : "list";
    const place = {
      ...placeOf(c, site),
      ...(tab === "causes" ? { dead: true, timers: false } : {}),
    };
    const where = c.req.query("where")?.trim() ?? "";
    const [row] = await site.stats([place.queue]);
    const newest = tab === "list" && !place.timers && c.req.query("newest") === "true";
    const view = {
      place,
      tab,
      where,
      newest,
      row: row!,
      minutes: await site.lastHour(row!),
    } as const;
    try {
      parseFilter(where);
    } catch (error) {
      if (!(error instanceof FilterError)) throw error;
      return c.html(queuePage(site, view, filterProblem(error), true), 400);
    }
    return await looking(
      c,
      site,
      site.costOf(place),
      (content) => queuePage(site, view, content),
      async (look) => {
        if (tab === "list") {
          const schedules = place.timers && scheduleList(site, await site.schedules([place.queue]));
          return html`${schedules}${await list(site, view, c.req.query("after"), look)}`;
        }
        const found = await groups(site.bq, site.nameOf(place), { ...look, where });
        return await explained(site, place, found.matched, causeList(site, view, found));
      },
    );
  });

  app.on(both, "/message", async (c) => {
    const place = placeOf(c, site);
    const ref = c.req.query("ref") ?? "";
    const page = (content: Html): Html => messagePage(site, place, content);
    const seen = c.req.method === "POST" ? undefined : site.recall(place, ref);
    if (seen !== undefined) return c.html(page(messageDetails(site, place, seen, null)));
    return await looking(c, site, site.costOf(place), page, async (look) => {
      const message = await find(site, place, ref, look);
      return messageDetails(site, place, message, await quickTrace(site, place, message));
    });
  });

  app.get("/bytes", async (c) => {
    const { body, queue, ref } = await atHand(site, placeOf(c, site), c.req.query("ref") ?? "");
    const headers = download(site, `${queue}-${ref}`, "bin");
    return new Response(body as Uint8Array<ArrayBuffer>, { headers });
  });

  app.get("/export", async (c) => {
    const where = parseFilter(c.req.query("where") ?? "");
    const place = placeOf(c, site);
    const queue = site.nameOf(place);
    await site.connect();
    const read = place.timers ? exportTimers : exportMessages;
    const lines = read(site.bq, queue, { where })[Symbol.asyncIterator]();
    // The first line is read here, so that a refusal becomes a page and not a broken file.
    let next = await lines.next();
    if (c.req.method === "HEAD") await lines.return?.();
    const body = new ReadableStream<Uint8Array>({
      async pull(controller): Promise<void> {
        if (next.done) return controller.close();
        controller.enqueue(new TextEncoder().encode(`${next.value}\n`));
        next = await lines.next();
      },
      cancel: async (): Promise<void> => void await lines.return?.(),
    });
    return new Response(body, {
      headers: download(site, place.timers ? `${queue}-timers` : queue, "ndjson"),
    });
  });
}

/** The queue that a request names. */
export function placeOf(c: Context, site: Site): Place {
  const [queue, dead] = [site.allowed(c.req.query("queue")), c.req.query("dead") === "true"];
  return { queue, dead, timers: !dead && c.req.query("timers") === "true" };
}

function messagesAt(site: Site, place: Place, options: SearchOptions): AsyncIterable<FoundMessage> {
  if (!place.timers) return search(site.bq, site.nameOf(place), options);
  // The companion shows every timer.
  const { onUnseen: _unseen, onUnsure: _unsure, ...range } = options;
  return searchTimers(site.bq, site.nameOf(place), range);
}

/** Gives a message without receiving: from the broker where that is free, else from an earlier look. */
export async function atHand(site: Site, place: Place, ref: string): Promise<FoundMessage> {
  const message = site.costOf(place) === undefined
    ? await find(site, place, ref, {})
    : site.recall(place, ref);
  if (message !== undefined) return message;
  const text = "Cannot show this message without receiving it. Open it from its list again.";
  throw new HTTPException(410, { message: text });
}

/**
 * Answers with what `read` finds. Where that receives, a GET gets the cost and a button. The POST of
 * the button reads once and redirects to the kept result, so that a refresh does not read again.
 */
async function looking(
  c: Context,
  site: Site,
  cost: string | undefined,
  page: (content: Html) => Html,
  read: (look: Look) => Promise<Html>,
): Promise<Response> {
  const { signal } = c.req.raw;
  const readWhole = async (receive: boolean): Promise<Html> => {
    const gaps = new Set<string>();
    const content = await read({
      signal,
      ...(receive && { receive }),
      onUnseen: (count) => gaps.add(unseenText(count)),
      onUnsure: (workers) => gaps.add(unsureText(workers)),
    });
    return html`${warningList(site, [...gaps])}${content}`;
  };
  if (cost === undefined) return c.html(page(await readWhole(false)));
  const { look: id = "", ...query } = c.req.query();
  const name = c.req.path.slice(1);
  const here = site.link(name, query);
  if (c.req.method === "POST") {
    const content = `${await readWhole(true)}`;
    const look = crypto.randomUUID();
    site.looks.set(look, { of: here, atMs: site.now(), content });
    return c.redirect(site.link(name, { ...query, look }), 303);
  }
  const kept = site.looks.get(id);
  if (kept?.of !== here) return c.html(page(askToLook(here, cost)));
  return c.html(page(lookedAt(site, here, cost, kept.atMs, raw(kept.content))));
}

async function list(
  site: Site,
  { place, where, newest = false }: QueueView,
  after: string | undefined,
  look: Look,
): Promise<Html> {
  const max = PAGE_SIZE + 1;
  const rowOf = (message: FoundMessage): Html => {
    site.remember(message);
    return messageRow(site, place, message, canPick(site, place));
  };
  // Each message becomes its row at once, so that fifty large ones are never held together.
  const found = newest
    ? await newestOf(messagesAt(site, place, { ...look, where }), max, after, rowOf)
    : await Array.fromAsync(
      messagesAt(site, place, { ...look, where, max, ...(after ? { after } : {}) }),
      (message) => ({ cursor: message.cursor, row: rowOf(message) }),
    );
  const page = found.slice(0, PAGE_SIZE);
  const rows = page.map(({ row }) => row);
  const range = { first: !after, more: found.length === max, cursor: page.at(-1)?.cursor };
  return await explained(
    site,
    place,
    rows.length,
    messageList(site, { place, where, rows, newest, ...range }),
  );
}

/** Puts the likely causes above an empty answer. */
async function explained(site: Site, place: Place, found: number, content: Html): Promise<Html> {
  if (found > 0 || place.timers) return content;
  return html`${warningList(site, await whyEmpty(site.bq, [site.nameOf(place)]))}${content}`;
}

async function find(site: Site, place: Place, ref: string, look: Look): Promise<FoundMessage> {
  const queue = site.nameOf(place);
  await site.connect();
  for await (const message of messagesAt(site, place, { ...look, where: only(ref), max: 1 })) {
    site.remember(message);
    return message;
  }
  const message = place.timers
    ? `Cannot find this timer of '${queue}': it was released or cancelled.`
    : `Cannot find this message in '${queue}': it was handled, redriven or dropped.`;
  throw new HTTPException(404, { message });
}

/** The filter that selects one message. */
export function only(ref: string): string {
  if (/^[\w.~:-]+$/.test(ref)) return `ref:${ref}`;
  throw new HTTPException(400, { message: "Cannot find this message: its address is incomplete." });
}

/** The trace of a message; null where it takes a look of its own or too long. */
async function quickTrace(site: Site, place: Place, message: FoundMessage): Promise<Html | null> {
  if (site.cost !== undefined || message.traceId === "") return null;
  const search = (signal: AbortSignal): Promise<FindResult> =>
    findOn(site, message.traceId, place.queue, { signal });
  // Without a result the page links to the trace, which shows the cause of a failure.
  const result = await briefly(site, TRACE_MS, search);
  return result ? traceList(site, result, message) : null;
}

/** The headers of a file that is named for its label, its subject and its time. */
function download(site: Site, subject: string, ending: string): Record<string, string> {
  const { label } = site.options;
  const time = new Date(site.now()).toISOString().replace(/[-:]|\.\d+/g, "");
  const start = label === undefined ? subject : `${labelOf(label).text}-${subject}`;
  const name = `${start.replace(/^\.|[^\w.-]/g, "_").slice(0, 180)}-${time}.${ending}`;
  return {
    "content-type": "application/octet-stream",
    "content-disposition": `attachment; filename="${name}"`,
  };
}
