/**
 * The page of a search: its progress, its messages, and where it has looked.
 *
 * @module
 */

import type { FindResult, FoundHandler, FoundJob, FoundMessage } from "@bq/core/operations";
import { html } from "hono/html";
import { jobProgress } from "../../text/job_words.ts";
import { gapLines, NOT_FOUND, searchedLines } from "../../text/search_words.ts";
import type { Place, Site } from "../site.ts";
import { ago, count, counted, due, errorText, type Html, shown } from "./format.ts";
import { jobChip } from "./job_status.ts";
import { emptyState, facts, type Frame, layout } from "./layout.ts";
import { andMore } from "./message.ts";
import { isTimer, stateChip, titleOf } from "./queue.ts";

/** The most messages of a trace that are shown. */
const MAX_STEPS = 200;

/** The frame of a search. */
export function tracePage(site: Site, id: string, content: Html, live?: Frame["live"]): Html {
  const page = html`
    <div class="heading">
      <div>
        <h1>Trace</h1>
        <p class="quiet"><code>${shown(id, 500)}</code></p>
      </div>
    </div>
    ${content}
  `;
  return layout(site, { title: "Trace", parents: [], ...(live && { live }) }, page);
}

/** The page of a search that still runs. */
export function searchingPage(
  site: Site,
  id: string,
  { examined, queue }: { readonly examined: number; readonly queue: string },
): Html {
  const content = html`
    <section class="card empty">
      <div class="meter" id="meter" data-live>
        <h2>${counted(examined, "message")} read${queue && `, now in ${shown(queue)}`}</h2>
        <progress aria-label="Progress"></progress>
      </div>
      <p>Searching timers, queues, running handlers and dead letters.</p>
    </section>
  `;
  return tracePage(site, id, content, { everyMs: 500, whole: true });
}

/** The messages of a search, the oldest first, and what it has not read. An empty one also says what it has read. */
export function traceList(site: Site, result: FindResult, current?: FoundMessage): Html {
  const { messages, running, jobs = [] } = result;
  const total = messages.length + running.length + jobs.length;
  const lines = (texts: readonly string[]): Html | undefined =>
    texts.length === 0
      ? undefined
      : html`${texts.map((text) => html`<p>${errorText(new Error(text), 1_000)}</p>`)}`;
  const gaps = ["Not searched", lines(gapLines(result))] as const;
  if (total === 0) {
    const places = facts([["Searched", lines(searchedLines(result))], gaps]);
    const none = emptyState("search", "Nothing found", NOT_FOUND);
    return html`${none}<section class="card">${places}</section>`;
  }
  const steps = [
    ...jobs.map((job) => jobStep(site, job)),
    ...running.slice(0, MAX_STEPS).map((handler) => handlerStep(site, handler)),
    ...messages.slice(0, MAX_STEPS).map((message) => {
      site.remember(message);
      const isCurrent = message.ref === current?.ref && message.queue === current.queue;
      return messageStep(site, placeIn(site, result, message), message, isCurrent);
    }),
  ];
  const rest = result.gaps.length > 0 &&
    (current ? facts([gaps]) : html`<section class="card">${facts([gaps])}</section>`);
  return html`<ol class="trace">${steps}</ol>${andMore(total - steps.length)}${rest}`;
}

function placeIn(site: Site, { searched, gaps }: FindResult, message: FoundMessage): Place {
  if (isTimer(message)) return { queue: message.queue, dead: false, timers: true };
  const owner = [...searched, ...gaps].find(({ kind, queue }) =>
    kind === "queue" && site.nameOf({ queue: queue!, dead: true }) === message.queue
  );
  return { queue: owner?.queue ?? message.queue, dead: owner !== undefined };
}

function messageStep(site: Site, place: Place, message: FoundMessage, current: boolean): Html {
  const href = site.link("message", { ...place, ref: message.ref });
  return html`
    <li class="${place.dead && "dead"}">
      <a class="title" href="${href}" aria-current="${current ? "page" : "false"}">
        ${titleOf(message)}
      </a>
      <p class="quiet meta">
        ${stateChip(place, message)}<span>${shown(message.queue)}</span>
        ${ago(message.createdAtMs, site.now())}
        ${isTimer(message) && !message.parked &&
          html`<span>due ${due(message.dueAtMs, site.now())}</span>`}
        ${current && html`<span>this message</span>`}
      </p>
    </li>
  `;
}

function jobStep(site: Site, job: FoundJob): Html {
  const { state, queue, attempt, updatedAtMs, error } = job;
  const progress = jobProgress(job);
  return html`
    <li class="${state === "failed" && "dead"}">
      <a class="title" href="${site.link("jobs", { id: job.id })}">Job</a>
      <p class="quiet meta">
        ${jobChip(job)}
        ${queue && html`<span>${shown(queue)}</span>`}
        ${attempt > 0 && html`<span>attempt ${count(attempt)}</span>`}
        <span>updated ${ago(updatedAtMs, site.now())}</span>
      </p>
      ${progress && html`<p>Progress: <code>${shown(progress, 1_000)}</code></p>`}
      ${error && html`<p>${shown(error.name)}: ${errorText(error, 1_000)}</p>`}
    </li>
  `;
}

function handlerStep(site: Site, { urn, queue, worker, attempt, sinceMs }: FoundHandler): Html {
  return html`
    <li>
      <a class="title" href="${site.link("workers", { queue })}">${shown(urn)}</a>
      <p class="quiet meta">
        <span class="chip inFlight">running</span><span>${shown(queue)}</span>
        <span>in ${shown(worker)}, attempt ${count(attempt)}, started ${ago(
          sinceMs,
          site.now(),
        )}</span>
      </p>
    </li>
  `;
}
