/**
 * Renders the inspector's workers page: each queue's workers, their running handlers, and a chart
 * of handled and failed messages. The data comes from the _companion_, the store alongside the
 * broker to which workers report.
 *
 * @module
 */

import type { Pause } from "@bq/core/companion";
import type { FoundWorker, QueueWork, Workforce } from "@bq/core/operations";
import { html } from "hono/html";
import { withCompanionHint } from "../../text/companion_hint.ts";
import { COMPANION_DOWN } from "../../text/search_words.ts";
import { limitText, permitsText, workerState } from "../../text/words.ts";
import type { Site } from "../site.ts";
import {
  ago,
  countWithNoun,
  displayText,
  duration,
  errorText,
  formatCount,
  type Html,
} from "./format.ts";
import { keyList } from "./keys.ts";
import { emptyState, layout } from "./layout.ts";
import { minuteChart, type Span } from "./minute_chart.ts";
import { liveToggle as liveSwitch, POLL_INTERVAL_MS } from "./overview.ts";
import { pauseLink } from "./pause.ts";

/** The queue filter and the chart period that the user has selected. */
export interface WorkersView {
  /** The only queue to show; undefined for all queues. */
  readonly queue: string | undefined;
  /** The period that the charts cover. */
  readonly span: Span;
}

/** Maximum number of running messages listed per worker. The longest-running ones come first. */
const MAX_RUNNING_LISTED = 5;

/** Wraps `content` in the self-refreshing workers page. */
export function workersPage(site: Site, { queue, span }: WorkersView, content: Html): Html {
  const title = queue ? `Workers for ${displayText(queue)}` : "Workers";
  const spanTab = (tabSpan: Span): Html =>
    html`
      <a href="${site.link("workers", { queue, span: tabSpan })}"
        aria-current="${tabSpan === span ? "page" : "false"}">Last ${tabSpan}</a>
    `;
  const page = html`
    <div class="heading"><h1>${title}</h1>${liveSwitch()}</div>
    <nav class="tabs" aria-label="Chart period">${spanTab("hour")}${spanTab("day")}</nav>
    <div id="workers" data-live>${content}</div>
  `;
  return layout(site, { title, parents: [], live: { everyMs: POLL_INTERVAL_MS } }, page);
}

/** Renders the notice that replaces the list if the client has no companion. */
export function noCompanion(): Html {
  const text = "Workers report their status to a companion store (a database alongside the " +
    "broker), but this inspector has no companion. Start the inspector with --companion, or set " +
    "the 'companion' option on the inspector's client.";
  return emptyState("eye", "Cannot list the workers", text);
}

/** Renders the notice that replaces the list while the companion is down. */
export function unknownWorkers(error: Error): Html {
  const cause = html`<span id="cause">${errorText(error, 2_000)}</span>`;
  return emptyState("alert", COMPANION_DOWN, html`The workers are unknown. ${cause}`);
}

/** Renders a card for each queue on this page. `total` is the number of queues on all pages. */
export function workList(
  site: Site,
  view: WorkersView,
  { pauseOfAll, queues }: Workforce,
  total: number,
): Html {
  const mayPauseAll = site.options.queues === undefined && !view.queue;
  const pauseAllLink = mayPauseAll && pauseLink(site, null, pauseOfAll !== null);
  const noWorkers = emptyState(
    "inbox",
    "No workers are reporting to this companion store",
    withCompanionHint(
      site,
      "A worker appears here when its client's 'companion' option points to the store that " +
        "this inspector uses.",
    ),
  );
  const summary = pauseOfAll === null
    ? html`<span class="quiet">${countWithNoun(total, "queue")}</span>`
    : html`<span>All queues were paused ${pauseAgeAndReason(site, pauseOfAll)}</span>`;
  return html`
    <div class="${pauseOfAll === null ? "heading" : "notice"}">${summary}${pauseAllLink}</div>
    ${queues.length === 0 ? noWorkers : queues.map((work) => workCard(site, view, work))}
  `;
}

function pauseAgeAndReason(site: Site, { sinceMs, reason }: Pause): Html {
  return html`${ago(sinceMs, site.now())}${reason ? `: ${displayText(reason)}` : "."}`;
}

function workCard(site: Site, { span }: WorkersView, work: QueueWork): Html {
  const { queue, pause, workers, silent = [], minutes } = work;
  // A pause whose `queue` is null applies to all queues, and can only be ended for all of them.
  const queuePause = pause?.queue === null ? null : pause;
  const button = pause?.queue === null
    ? site.options.queues === undefined && pauseLink(site, null, true)
    : pauseLink(site, queue, pause !== null);
  const table = html`
    <table class="rows workers">
      <thead>
        <tr>
          <th>Worker</th>
          <th>State</th>
          <th class="number">Running</th>
          <th class="number">Handled</th>
          <th class="number">Failed</th>
        </tr>
      </thead>
      <tbody>
        ${workers.map((worker) => workerRow(site, worker, pause !== null))}
        ${silent.map((worker) => workerRow(site, worker, pause !== null, true))}
      </tbody>
    </table>
  `;
  return html`
    <section class="card">
      <div class="toolbar">
        <div class="meta">
          <h2><a class="title" href="${site.link("messages", { queue })}">${displayText(
            queue,
          )}</a></h2>
          ${pause && html`<span class="chip ready">paused</span>`}
          ${queuePause && html`<span class="quiet">${pauseAgeAndReason(site, queuePause)}</span>`}
        </div>
        ${button}
      </div>
      ${minuteChart(minutes, span, site.now())}
      ${workers.length + silent.length > 0
        ? table
        : html`<p class="foot">No workers are reporting for this queue.</p>`}
      ${keyList(work)}
    </section>
  `;
}

/** `isPaused` is true if the queue is paused, and `isSilent` if the worker stopped reporting. */
function workerRow(site: Site, worker: FoundWorker, isPaused: boolean, isSilent = false): Html {
  const { name, group, sinceMs, state, paused, stalled, runningCount, concurrency } = worker;
  const traceLink = (id: string): Html | string =>
    id && html`<a href="${site.link("trace", { id, queue: worker.queue })}">${displayText(id)}</a>`;
  const runningItems = worker.running.slice(0, MAX_RUNNING_LISTED).map((handler) =>
    html`
      <li class="line">
        ${duration(site.now() - handler.sinceMs)}, attempt ${formatCount(handler.attempt)}:
        <code>${displayText(handler.urn)} ${traceLink(handler.messageId)}</code>
      </li>
    `
  );
  const unlistedCount = runningCount - runningItems.length;
  const stateText = isSilent
    ? `silent for ${duration(site.now() - worker.seenAtMs)}`
    : workerState(worker);
  // The CSS class colours the state's chip. `paused` holds a reason, and "manual" means a requested
  // pause, which is not a fault. A worker confirms its queue's pause by reporting that reason.
  const limit = !isSilent && limitText(worker);
  const isPlanned = paused === "manual" || limit;
  const activeChipClass = state === "working" && !stalled ? "inFlight" : "warn";
  const chipClass = isSilent ? "warn" : isPlanned ? "ready" : activeChipClass;
  return html`
    <tr>
      <th scope="row">
        <span class="title">${displayText(name)}</span>
        <span class="quiet">${group && `${displayText(group)}, `}started ${ago(
          sinceMs,
          site.now(),
        )}</span>
        <ul class="quiet">${runningItems}${unlistedCount > 0 &&
          html`<li>and ${formatCount(unlistedCount)} more</li>`}</ul>
      </th>
      <td data-label="State">
        <span class="chip ${chipClass}">${displayText(stateText)}</span>
        ${isPaused && paused !== "manual" && html`<p class="quiet">pause not confirmed</p>`}
        ${limit && html`<p class="quiet">${displayText(limit, 500)}</p>`}
        ${worker.shared && html`<p class="quiet">permits: ${permitsText(worker)}</p>`}
      </td>
      <td class="number" data-label="Running">${formatCount(runningCount)} of ${formatCount(
        concurrency,
      )}</td>
      <td class="number" data-label="Handled">${formatCount(worker.handled)}</td>
      <td class="number" data-label="Failed">${formatCount(worker.failed)}</td>
    </tr>
  `;
}
