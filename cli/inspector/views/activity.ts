/**
 * Renders the worker activity on a queue's page: the queue's status, a chart of the last hour, and
 * counts per URN (message type). The counts come from the _companion_, an optional database
 * alongside the broker to which workers report.
 *
 * @module
 */

import type { MinuteCount, UrnWork } from "@bq/core/companion";
import type { QueueStatus, QueueWithStatus } from "@bq/core/operations";
import { html } from "hono/html";
import { runTime } from "../../text/words.ts";
import type { Site } from "../site.ts";
import { failure } from "./failure.ts";
import { ago, displayText, formatCount, type Html } from "./format.ts";
import { keyList } from "./keys.ts";
import { minuteChart } from "./minute_chart.ts";
import { intentionalLine, statusLine } from "./overview.ts";
import { pauseLink } from "./pause.ts";

/** Renders a queue's main status and `further` problems, each with its remedy (`cure`), if any. */
export function statusList(site: Site, row: QueueWithStatus): Html {
  const items = [row.status, ...row.further].map((entry) => {
    const nextStep = entry.cure &&
      html`<p class="status"><strong>Next step:</strong> ${displayText(entry.cure, 500)}</p>`;
    return html`${statusLine(entry)}${resumeButton(site, row.queue, entry) ?? nextStep}`;
  });
  const keys = (row.keys || row.limitedKeys) && html`<div class="card">${keyList(row)}</div>`;
  return html`
    <div id="status" class="statuses" data-live>${items}${intentionalLine(row)}</div>
    <div id="keys" data-live>${keys}</div>
  `;
}

/** Renders the button that ends an operator's pause, if this inspector may end it. */
function resumeButton(site: Site, queue: string, { pauseOf }: QueueStatus): Html | undefined {
  if (pauseOf === undefined || (pauseOf === "all" && site.options.queues)) return undefined;
  const link = pauseLink(site, pauseOf === "all" ? null : queue, true);
  return link && html`<p class="status">${link}</p>`;
}

/** Renders the chart and the URN table. `minutes` is undefined while the companion is down. */
export function activity(
  site: Site,
  { queue, urns = [], timersError }: QueueWithStatus,
  minutes: readonly MinuteCount[] | undefined,
): Html {
  const chart = minutes
    ? minuteChart(minutes, "hour", site.now())
    : html`<p class="none quiet">Activity for the last hour is unavailable.</p>`;
  const table = html`
    <table class="rows urns">
      <thead>
        <tr>
          <th>URN and last error (statistics since the workers started)</th>
          <th class="number">Handled</th>
          <th class="number">Failed</th>
          <th class="number">Typical time</th>
        </tr>
      </thead>
      <tbody>${urns.map((urnStats) => urnRow(site, queue, urnStats))}</tbody>
    </table>
  `;
  const emptyText = timersError
    ? "The workers' reports are unknown while the companion store is down."
    : "No message has been handled or has failed in a worker that is still running.";
  const emptyNotice = html`<p class="none quiet">${emptyText}</p>`;
  return html`
    <div class="card activity">
      <div id="hour" data-live>${chart}</div>
      <div id="urns" role="region" aria-label="Work by URN" tabindex="0" data-live>
        ${urns.length > 0 ? table : emptyNotice}
      </div>
    </div>
  `;
}

function urnRow(site: Site, queue: string, urnStats: UrnWork): Html {
  const { urn, handled, failed, typicalMs, lastError } = urnStats;
  const traceLink = lastError?.messageId &&
    html`<a href="${site.link("trace", { id: lastError.messageId, queue })}">${
      displayText(lastError.messageId)
    }</a>`;
  const errorDetails = lastError && html`
    ${failure(lastError.message, lastError.cause ? [lastError.cause] : [])}
    <p class="quiet">${ago(lastError.atMs, site.now())} <code>${traceLink}</code></p>
  `;
  return html`
    <tr>
      <th scope="row"><code>${displayText(urn)}</code>${errorDetails}</th>
      <td class="number" data-label="Handled">${formatCount(handled)}</td>
      <td class="number" data-label="Failed">${formatCount(failed)}</td>
      <td class="number" data-label="Typical time">${runTime(typicalMs)}</td>
    </tr>
  `;
}
