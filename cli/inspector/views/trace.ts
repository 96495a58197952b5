/**
 * Renders the inspector's trace page, which searches for a message id or trace id. It shows the
 * search's progress, and then a list of _steps_: one per job, running handler or message found.
 *
 * @module
 */

import type { FindResult, FoundHandler, FoundJob, FoundMessage } from "@bq/core/operations";
import { html } from "hono/html";
import { jobProgress } from "../../text/job_words.ts";
import {
  gapLines,
  noMatchWords,
  searchedLines,
  type SearchResult,
} from "../../text/search_words.ts";
import type { MessageLocation, Site } from "../site.ts";
import {
  ago,
  countWithNoun,
  displayText,
  due,
  errorText,
  formatCount,
  type Html,
  shortId,
} from "./format.ts";
import { jobChip } from "./job_status.ts";
import { emptyState, factList, layout, type PageOptions } from "./layout.ts";
import { omittedFooter } from "./message.ts";
import { failureOf, isTimer, stateChip, titleOf } from "./queue.ts";

/** Maximum number of messages listed and, separately, of running handlers. Jobs have no limit. */
const MAX_STEPS_PER_KIND = 200;

/** Wraps `content` in the trace page for `id`. `live` makes the page refresh itself. */
export function tracePage(site: Site, id: string, content: Html, live?: PageOptions["live"]): Html {
  const page = html`
    <div class="heading">
      <div>
        <h1>Trace</h1>
        <p class="quiet"><code>${displayText(id, 500)}</code></p>
      </div>
    </div>
    ${content}
  `;
  return layout(site, { title: "Trace", parents: [], ...(live && { live }) }, page);
}

/** Renders the search's progress. The page reloads by itself once the search has finished. */
export function searchingPage(
  site: Site,
  id: string,
  { examined, queue }: { readonly examined: number; readonly queue: string },
): Html {
  const content = html`
    <section class="card empty">
      <div class="meter" id="meter" data-live>
        <h2>${countWithNoun(examined, "message")} read${queue &&
          `, now searching ${displayText(queue)}`}</h2>
        <progress aria-label="Progress"></progress>
      </div>
      <p>Searching timers, queues, running handlers and dead letters.</p>
    </section>
  `;
  return tracePage(site, id, content, { everyMs: 500, whole: true });
}

/**
 * Renders a search's results, with messages oldest first, and the places that it skipped (`gaps`).
 * If nothing was found, it also lists the places that were searched.
 *
 * @param pageMessage Set if the list is part of a message's page. That message is highlighted.
 */
export function traceList(
  site: Site,
  id: string,
  result: SearchResult,
  pageMessage?: FoundMessage,
): Html {
  const { messages, running, jobs = [] } = result;
  const total = messages.length + running.length + jobs.length;
  const paragraphs = (texts: readonly string[]): Html | undefined =>
    texts.length === 0
      ? undefined
      : html`${texts.map((text) => html`<p>${errorText(new Error(text), 1_000)}</p>`)}`;
  const gapsRow = ["Not searched", paragraphs(gapLines(result))] as const;
  if (total === 0) {
    const coverage = factList([["Searched", paragraphs(searchedLines(result))], gapsRow]);
    const { title, text } = noMatchWords(id, result);
    return html`${emptyState("search", title, text)}<section class="card">${coverage}</section>`;
  }
  const steps = [
    ...jobs.map((job) => jobStep(site, job)),
    ...running.slice(0, MAX_STEPS_PER_KIND).map((handler) => handlerStep(site, handler)),
    ...messages.slice(0, MAX_STEPS_PER_KIND).map((message) => {
      // If browsing has side effects, cache the message so that its page need not browse again.
      site.remember(message);
      const isCurrent = message.ref === pageMessage?.ref && message.queue === pageMessage.queue;
      return messageStep(site, findListPlace(site, result, message), message, isCurrent);
    }),
  ];
  const gapsSection = gapsRow[1] !== undefined &&
    (pageMessage
      ? factList([gapsRow])
      : html`<section class="card">${factList([gapsRow])}</section>`);
  return html`<ol class="trace">${steps}</ol>${omittedFooter(total - steps.length)}${gapsSection}`;
}

/**
 * Returns the list (a queue, its dead letters or its timers) that a link to the message must name.
 * Links address a dead-letter queue by its work queue, so that work queue has to be looked up.
 */
function findListPlace(
  site: Site,
  { searched, gaps }: FindResult,
  message: FoundMessage,
): MessageLocation {
  if (isTimer(message)) return { queue: message.queue, dead: false, timers: true };
  const workQueue = [...searched, ...gaps].find(({ kind, queue }) =>
    kind === "queue" && queue !== null && site.nameOf({ queue, dead: true }) === message.queue
  );
  return { queue: workQueue?.queue ?? message.queue, dead: workQueue !== undefined };
}

function messageStep(
  site: Site,
  place: MessageLocation,
  message: FoundMessage,
  isCurrent: boolean,
): Html {
  const href = site.link("message", { ...place, ref: message.ref });
  return html`
    <li class="${place.dead && "dead"}">
      <a class="title" href="${href}" aria-current="${isCurrent ? "page" : "false"}">
        ${titleOf(message)}
      </a>
      ${shortId(message.id)}
      <p class="quiet meta">
        ${stateChip(place, message)}<span>${displayText(message.queue)}</span>
        ${ago(message.createdAtMs, site.now())}
        ${isTimer(message) && !message.parked &&
          html`<span>due ${due(message.dueAtMs, site.now())}</span>`}
        ${isCurrent && html`<span>this message</span>`}
      </p>
      ${failureOf(message)}
    </li>
  `;
}

function jobStep(site: Site, job: FoundJob): Html {
  const { state, queue, attempt, updatedAtMs, error } = job;
  const progress = jobProgress(job);
  return html`
    <li class="${state === "failed" && "dead"}">
      <a class="title" href="${site.link("jobs", { id: job.id })}">Job</a>
      ${shortId(job.id)}
      <p class="quiet meta">
        ${jobChip(job)}
        ${queue && html`<span>${displayText(queue)}</span>`}
        ${attempt > 0 && html`<span>attempt ${formatCount(attempt)}</span>`}
        <span>updated ${ago(updatedAtMs, site.now())}</span>
      </p>
      ${progress && html`<p>Progress: <code>${displayText(progress, 1_000)}</code></p>`}
      ${error && html`<p>${displayText(error.name)}: ${errorText(error, 1_000)}</p>`}
    </li>
  `;
}

function handlerStep(
  site: Site,
  { urn, messageId, queue, worker, attempt, sinceMs }: FoundHandler,
): Html {
  return html`
    <li>
      <a class="title" href="${site.link("workers", { queue })}">${displayText(urn)}</a>
      ${shortId(messageId)}
      <p class="quiet meta">
        <span class="chip inFlight">running</span><span>${displayText(queue)}</span>
        <span>in ${displayText(worker)}, attempt ${formatCount(attempt)}, started ${ago(
          sinceMs,
          site.now(),
        )}</span>
      </p>
    </li>
  `;
}
