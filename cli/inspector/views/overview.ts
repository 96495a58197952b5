/**
 * Renders the inspector's home page: every queue with its status, counts, depth chart and oldest
 * message. A single queue's page reuses the count tiles, the chart and the status line.
 *
 * @module
 */

import type { QueueStats, QueueStatus, QueueWithStatus } from "@bq/core/operations";
import { html } from "hono/html";
import { type CountKey, isAgeUnknown, isCountComplete } from "../../text/counts.ts";
import { isProblem } from "../../text/problems.ts";
import { COMPANION_DOWN } from "../../text/search_words.ts";
import { statusReason } from "../../text/words.ts";
import type { AllStats, Depth, Site } from "../site.ts";
import {
  countWithNoun,
  displayText,
  duration,
  errorText,
  formatCount,
  type Html,
} from "./format.ts";
import { emptyState, layout, warningList } from "./layout.ts";
import { axisMaximum } from "./minute_chart.ts";
import { paged } from "./pager.ts";

export const POLL_INTERVAL_MS: number = 2_000;

/** Returns one of a queue's counts, or null instead of a misleading 0 if counting failed. */
function countOrNull(row: QueueStats, key: CountKey): number | null {
  // Dead letters need no such check, because their count is already null if it is unknown.
  return row.error !== undefined && key !== "deadLetters" ? null : row[key];
}

/** Formats a total. If any queue's count is incomplete, the total is only a lower bound. */
function formatTotal(
  rows: readonly QueueStats[],
  key: CountKey,
  sum: number | null,
  isPartial = false,
): string {
  if (!isPartial && rows.every((row) => isCountComplete(row, key))) return formatCount(sum);
  return sum ? `≥ ${formatCount(sum)}` : "unknown";
}

/** Renders a small line chart of a queue's ready count, sampled while a page was open. */
export function depthChart(samples: readonly Depth[]): Html {
  const last = samples.at(-1);
  if (last === undefined) return html`<span class="quiet">–</span>`;
  const first = samples[0]!;
  const peak = Math.max(...samples.map(({ depth }) => depth));
  const axisMax = axisMaximum(Math.max(peak, 4));
  // The SVG is 120 × 32. A depth of 0 is drawn at y = 30, and a depth of `axisMax` at y = 3.
  const y = (depth: number): string => (30 - 27 * depth / axisMax).toFixed(1);
  const x = (atMs: number): string =>
    (120 * (atMs - first.atMs) / (last.atMs - first.atMs)).toFixed(1);
  const points = samples.length === 1
    ? `0,${y(last.depth)} 120,${y(last.depth)}`
    : samples.map(({ atMs, depth }) => `${x(atMs)},${y(depth)}`).join(" ");
  const span = duration(last.atMs - first.atMs);
  const label = `Ready messages over the last ${span}, peaking at ${formatCount(peak)}`;
  return html`
    <div class="scaled">
      <div class="scale" aria-hidden="true"><span>${formatCount(axisMax)}</span><span>0</span></div>
      <svg class="chart" viewBox="0 0 120 32" preserveAspectRatio="none" role="img"
        aria-label="${label}">
        <title>${label}</title>
        <polygon points="0,32 ${points} 120,32" />
        <polyline points="${points}" />
      </svg>
      <div class="ticks" aria-hidden="true"><span>${span} ago</span><span>now</span></div>
    </div>
  `;
}

/**
 * Renders the ready, in-flight, delayed and dead-letter totals of these queues as tiles.
 *
 * @param partial The totals to which queues that are missing from `rows` may add.
 */
export function tiles(
  rows: readonly QueueStats[],
  extraTile?: Html,
  partial: readonly CountKey[] = [],
): Html {
  const tile = (name: string, key: CountKey): Html => {
    const counts = rows.map((row) => countOrNull(row, key)).filter((value) => value !== null);
    const sum = counts.length === 0 && rows.length > 0 ? null : counts.reduce((a, b) => a + b, 0);
    const total = formatTotal(rows, key, sum, partial.includes(key));
    return html`
      <div class="tile ${key} ${sum ? "some" : total === "unknown" && "unknown"}">
        <dt>${name}</dt>
        <dd>${total}</dd>
      </div>
    `;
  };
  const limitations = new Set(rows.flatMap(({ limitation }) => limitation ?? []));
  return html`
    <dl class="tiles" id="tiles" data-live>
      ${tile("Ready", "ready")}${tile("In flight", "inFlight")}${tile("Delayed", "delayed")}
      ${tile("Dead letters", "deadLetters")}${extraTile}
    </dl>
    <div id="limits" data-live>${[...limitations].map((text) =>
      html`<p class="notice">The counts are not exact: ${displayText(text)}.</p>`
    )}</div>
  `;
}

interface Overview extends AllStats {
  /** The page number from the query string. */
  readonly page: string | undefined;
}

/**
 * Renders the home page. Queues with a problem come first, then those in an intentional state such
 * as a pause (`planned`), then those with dead letters, and then the rest. `further` lists a
 * queue's other problems. `emptyReasons` suggests why all queues are empty, if they are.
 */
export function overviewPage(
  site: Site,
  { rows, listed, companionError, page }: Overview,
  emptyReasons: readonly string[],
  schedules: Html | undefined,
): Html {
  const countWithDeadLetters = rows.filter(({ deadLetters }) => deadLetters).length;
  const mayLackQueues = !listed || (companionError && site.options.queues === undefined);
  const queueCount = countWithNoun(rows.length, "queue");
  const lowerBound = rows.length > 0 ? `At least ${queueCount}` : "The number of queues is unknown";
  const partialTotals: CountKey[] = !listed
    ? ["ready", "inFlight", "delayed", "deadLetters"]
    : companionError
    ? ["ready", "delayed"]
    : [];
  const summary = (mayLackQueues ? lowerBound : queueCount) +
    (countWithDeadLetters ? `, ${countWithDeadLetters} with dead letters` : "");
  const rank = ({ status, further, error, deadLetters }: QueueWithStatus): number => {
    const isInTrouble = error || [status, ...further].some(isProblem);
    return isInTrouble ? 0 : status.planned ? 1 : deadLetters ? 2 : 3;
  };
  const sorted = rows.toSorted((a, b) => rank(a) - rank(b));
  const { items, pager } = paged(sorted, page, (page) => site.link("", { page }));
  const table = html`
    <div class="card">
      <table class="rows queues">
        <thead>
          <tr>
            <th>Queue and status</th>
            <th>Depth</th>
            <th class="number">Ready</th>
            <th class="number">In flight</th>
            <th class="number">Delayed</th>
            <th class="number">Oldest</th>
            <th class="number">Dead letters</th>
          </tr>
        </thead>
        <tbody>${items.map((row) => queueRow(site, row))}</tbody>
      </table>
    </div>
    ${pager}
  `;
  const noQueues = !companionError && emptyState(
    "inbox",
    "No queues yet",
    "A queue appears here once it receives its first message.",
  );
  const openByNameForm = html`
    <form class="notice" action="${site.link("messages")}">
      <span>The inspector cannot list this broker's queues. Pass the queue names when you start the inspector, or open a queue by name:</span>
      <span
        class="field"><input name="queue" aria-label="Name of a queue" placeholder="Name of a queue" required></span>
      <button class="button">Open</button>
    </form>
  `;
  const content = html`
    <div class="heading">
      <div><h1>Queues</h1><p class="quiet" id="summary" data-live>${summary}</p></div>
      ${liveToggle()}
    </div>
    ${warningList(site, emptyReasons)}
    <div id="companion" data-live>${companionError && companionNotice(companionError)}</div>
    ${tiles(rows, undefined, partialTotals)}
    ${!listed && openByNameForm}
    <div id="queues" data-live>${rows.length === 0 ? noQueues : table}</div>
    <div id="schedules" data-live>${schedules}</div>
  `;
  return layout(site, {
    title: "Queues",
    live: { from: site.link("", { live: true, page }), everyMs: POLL_INTERVAL_MS },
  }, content);
}

function companionNotice(error: Error): Html {
  return html`
    <p class="notice bad">
      <span><strong>${COMPANION_DOWN}.</strong> Timers, schedules, workers and pauses are unknown,
        and a queue that has only those is not listed. ${errorText(error, 500)}</span>
    </p>
  `;
}

/** Renders the "Live" toggle, which pauses the page's updates. It does not affect any queue. */
export function liveToggle(): Html {
  return html`<button id="live" class="button live" type="button" aria-pressed="true">Live</button>`;
}

/** Renders a queue's status as a coloured badge, followed by its reason. */
export function statusLine(status: QueueStatus): Html {
  const { state, label, cure, planned } = status;
  // `cure` is the remedy, set if the status needs action. The classes only select a colour.
  const colourClass = planned ? "ready" : cure ? "warn" : state === "working" && "inFlight";
  return html`
    <p
      class="status"><span class="chip ${colourClass}">${label}</span> <span class="quiet">${displayText(
        statusReason(status),
        500,
      )}</span></p>
  `;
}

/** Says that nothing is broken, if all that holds a queue back is intentional. */
export function intentionalLine({ status, further }: QueueWithStatus): Html | false {
  return [status, ...further].every(({ planned }) => planned) &&
    html`<p class="status quiet">A limit or a pause causes this wait. No fault has been detected.</p>`;
}

function ratesLine({ handled, failed }: NonNullable<QueueWithStatus["perMinute"]>): Html | false {
  const text = `${formatCount(Math.ceil(handled))} handled and ${
    formatCount(Math.ceil(failed))
  } failed per minute`;
  return handled + failed > 0 && html`<p class="status quiet">${text}</p>`;
}

function queueRow(site: Site, row: QueueWithStatus): Html {
  const { queue, deadLetters, error } = row;
  // A count of zero, or the dash for no value, is dimmed.
  const cell = (label: string, text: string): Html =>
    html`<td class="number ${/^[0–]$/.test(text) && "quiet"}" data-label="${label}">${text}</td>`;
  const deadLetterTotal = formatTotal([row], "deadLetters", deadLetters);
  const deadLetterLink = html`
    <a class="chip ${deadLetters ? "bad" : ""}" href="${site.link("causes", { queue })}"
      aria-label="${deadLetterTotal} dead letters of ${displayText(queue)}">${deadLetterTotal}</a>
  `;
  return html`
    <tr>
      <th scope="row">
        <a class="title" href="${site.link("messages", { queue })}">${displayText(queue)}</a>
        ${[row.status, ...row.further].map(statusLine)}
        ${intentionalLine(row)}
        ${row.perMinute && ratesLine(row.perMinute)}
        ${error && html`<p class="failure">${errorText(error, 300)}</p>`}
      </th>
      <td class="depth">${depthChart(site.depthsOf(queue))}</td>
      ${cell("Ready", formatTotal([row], "ready", countOrNull(row, "ready")))}
      ${cell(
        "In flight",
        formatTotal([row], "inFlight", countOrNull(row, "inFlight")),
      )}
      ${cell("Delayed", formatTotal([row], "delayed", countOrNull(row, "delayed")))}
      ${cell(
        "Oldest",
        isAgeUnknown(row) ? "unknown" : duration(row.oldestAgeMs),
      )}
      <td class="number dead" data-label="Dead letters">${deadLetterLink}</td>
    </tr>
  `;
}
