/**
 * The first page: every queue with its status, depth, age and dead letters.
 *
 * @module
 */

import type { QueueStats, QueueStatus, QueueWithStatus } from "@bq/core/operations";
import { html } from "hono/html";
import { isProblem } from "../../text/problems.ts";
import { statusReason } from "../../text/words.ts";
import type { Depth, Site } from "../site.ts";
import { count, counted, duration, errorText, type Html, shown } from "./format.ts";
import { emptyState, layout, warningList } from "./layout.ts";
import { roundedUp } from "./minute_chart.ts";
import { paged } from "./pager.ts";

/** How often an open page asks for numbers, in milliseconds. */
export const NUMBERS_MS: number = 2_000;

type Counted = "ready" | "inFlight" | "delayed" | "deadLetters";

/** A queue that could not be counted has no numbers, rather than zeros. */
function numberOf(row: QueueStats, key: Counted): number | null {
  return row.error !== undefined && key !== "deadLetters" ? null : row[key];
}

/** The ready and delayed messages include those in the companion, which does not tell them while it is down. */
export function isKnown(row: QueueStats, key: Counted): boolean {
  if (key === "deadLetters") return row.deadLetters !== null;
  return !row.unknown?.includes(key) && !(key !== "inFlight" && row.timers === null);
}

/** The sum of some queues; where a part is unknown, the least that it can be. */
function sumText(rows: readonly QueueStats[], key: Counted, sum: number | null): string {
  if (rows.every((row) => isKnown(row, key))) return count(sum);
  return sum ? `≥ ${count(sum)}` : "unknown";
}

/** The depth of a queue over the time in which a page was open. */
export function chart(depths: readonly Depth[]): Html {
  const last = depths.at(-1);
  if (last === undefined) return html`<span class="quiet">–</span>`;
  const first = depths[0]!;
  const peak = Math.max(...depths.map(({ depth }) => depth));
  const top = roundedUp(Math.max(peak, 4));
  const y = (depth: number): string => (30 - 27 * depth / top).toFixed(1);
  const x = (atMs: number): string =>
    (120 * (atMs - first.atMs) / (last.atMs - first.atMs)).toFixed(1);
  const line = depths.length === 1
    ? `0,${y(last.depth)} 120,${y(last.depth)}`
    : depths.map(({ atMs, depth }) => `${x(atMs)},${y(depth)}`).join(" ");
  const span = duration(last.atMs - first.atMs);
  const label = `At most ${count(peak)} ready in the last ${span}`;
  return html`
    <div class="scaled">
      <div class="scale" aria-hidden="true"><span>${count(top)}</span><span>0</span></div>
      <svg class="chart" viewBox="0 0 120 32" preserveAspectRatio="none" role="img"
        aria-label="${label}">
        <title>${label}</title>
        <polygon points="0,32 ${line} 120,32" />
        <polyline points="${line}" />
      </svg>
      <div class="ticks" aria-hidden="true"><span>${span} ago</span><span>now</span></div>
    </div>
  `;
}

/** The four sums of some queues. */
export function tiles(rows: readonly QueueStats[], more?: Html): Html {
  const tile = (name: string, key: Counted): Html => {
    const known = rows.map((row) => numberOf(row, key)).filter((value) => value !== null);
    const sum = known.length === 0 && rows.length > 0 ? null : known.reduce((a, b) => a + b, 0);
    return html`
      <div class="tile ${key} ${sum ? "some" : ""}">
        <dt>${name}</dt>
        <dd>${sumText(rows, key, sum)}</dd>
      </div>
    `;
  };
  const limitations = new Set(rows.flatMap(({ limitation }) => limitation ?? []));
  return html`
    <dl class="tiles" id="tiles" data-live>
      ${tile("Ready", "ready")}${tile("In flight", "inFlight")}${tile("Delayed", "delayed")}
      ${tile("Dead letters", "deadLetters")}${more}
    </dl>
    <div id="limits" data-live>${[...limitations].map((text) =>
      html`<p class="notice">The counts are not exact: ${shown(text)}.</p>`
    )}</div>
  `;
}

/** What the page shows. */
interface Overview {
  readonly rows: readonly QueueWithStatus[];
  /** False where the broker cannot list its queues. */
  readonly listed: boolean;
  readonly page: string | undefined;
}

/** The page. The queues that need an operator come first. */
export function overviewPage(
  site: Site,
  { rows, listed, page }: Overview,
  causes: readonly string[],
  schedules: Html | undefined,
): Html {
  const mending = rows.filter(({ deadLetters }) => deadLetters).length;
  const summary = counted(rows.length, "queue") + (mending ? `, ${mending} with dead letters` : "");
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
  const none = emptyState("inbox", "No queues yet", "A queue appears here with its first message.");
  const byName = html`
    <form class="notice" action="${site.link("messages")}">
      <span>This broker does not list its queues here. Name them when you start the inspector, or open one:</span>
      <span
        class="field"><input name="queue" aria-label="Name of a queue" placeholder="Name of a queue" required></span>
      <button class="button">Open</button>
    </form>
  `;
  const content = html`
    <div class="heading">
      <div><h1>Queues</h1><p class="quiet" id="summary" data-live>${summary}</p></div>
      ${pause()}
    </div>
    ${warningList(site, causes)}
    ${tiles(rows)}
    ${!listed && byName}
    <div id="queues" data-live>${rows.length === 0 ? none : table}</div>
    <div id="schedules" data-live>${schedules}</div>
  `;
  return layout(site, {
    title: "Queues",
    live: { from: site.link("", { live: true, page }), everyMs: NUMBERS_MS },
  }, content);
}

/** The switch of the live numbers. */
export function pause(): Html {
  return html`<button id="live" class="button live" type="button" aria-pressed="true">Live</button>`;
}

/** A status with its reason. */
export function statusLine(status: QueueStatus): Html {
  const { state, label, cure, planned } = status;
  const tone = planned ? "ready" : cure ? "warn" : state === "working" && "inFlight";
  return html`
    <p
      class="status"><span class="chip ${tone}">${label}</span> <span class="quiet">${shown(
        statusReason(status),
        500,
      )}</span></p>
  `;
}

function ratesLine({ handled, failed }: NonNullable<QueueWithStatus["perMinute"]>): Html | false {
  const text = `${count(Math.ceil(handled))} handled and ${
    count(Math.ceil(failed))
  } failed a minute`;
  return handled + failed > 0 && html`<p class="status quiet">${text}</p>`;
}

function queueRow(site: Site, row: QueueWithStatus): Html {
  const { queue, deadLetters, error } = row;
  const cell = (label: string, text: string): Html =>
    html`<td class="number ${/^[0–]$/.test(text) && "quiet"}" data-label="${label}">${text}</td>`;
  const letters = sumText([row], "deadLetters", deadLetters);
  const dead = html`
    <a class="chip ${deadLetters ? "bad" : ""}" href="${site.link("causes", { queue })}"
      aria-label="${letters} dead letters of ${shown(queue)}">${letters}</a>
  `;
  return html`
    <tr>
      <th scope="row">
        <a class="title" href="${site.link("messages", { queue })}">${shown(queue)}</a>
        ${[row.status, ...row.further].map(statusLine)}
        ${row.perMinute && ratesLine(row.perMinute)}
        ${error && html`<p class="failure">${errorText(error, 300)}</p>`}
      </th>
      <td class="depth">${chart(site.depthsOf(queue))}</td>
      ${cell("Ready", sumText([row], "ready", numberOf(row, "ready")))}
      ${cell(
        "In flight",
        sumText([row], "inFlight", numberOf(row, "inFlight")),
      )}
      ${cell("Delayed", sumText([row], "delayed", numberOf(row, "delayed")))}
      ${cell(
        "Oldest",
        row.oldestAgeMs === null && row.ready > 0 ? "unknown" : duration(row.oldestAgeMs),
      )}
      <td class="number dead" data-label="Dead letters">${dead}</td>
    </tr>
  `;
}
