/**
 * Renders the worker activity on a queue's page: the queue's status, a chart of the last hour, and
 * counts per URN (message type). The counts come from the _companion_, an optional database
 * alongside the broker to which workers report.
 *
 * @module
 */

import type { MinuteCount, UrnWork } from "@bq/core/companion";
import type { QueueWithStatus } from "@bq/core/operations";
import { html } from "hono/html";
import { runTime } from "../../text/words.ts";
import type { Site } from "../site.ts";
import { failure } from "./failure.ts";
import { ago, count, type Html, shown } from "./format.ts";
import { minuteChart } from "./minute_chart.ts";
import { statusLine } from "./overview.ts";

/** Renders each status of a queue, with the remedy (`cure`) that `bq doctor` also prints. */
export function statusList({ status, further }: QueueWithStatus): Html {
  const items = [status, ...further].map((entry) =>
    html`${statusLine(entry)}${
      entry.cure &&
      html`<p class="status"><strong>Next step:</strong> ${shown(entry.cure, 500)}</p>`
    }`
  );
  return html`<div id="status" class="statuses" data-live>${items}</div>`;
}

/** Renders the chart and the URN table. `minutes` is undefined while the companion is down. */
export function activity(
  site: Site,
  { queue, urns = [] }: QueueWithStatus,
  minutes: readonly MinuteCount[] | undefined,
): Html {
  const chart = minutes
    ? minuteChart(minutes, "hour", site.now())
    : html`<p class="none quiet">The last hour is unknown.</p>`;
  const table = html`
    <table class="rows urns">
      <thead>
        <tr>
          <th>URN and last error, since the workers started</th>
          <th class="number">Handled</th>
          <th class="number">Failed</th>
          <th class="number">Typical</th>
        </tr>
      </thead>
      <tbody>${urns.map((work) => urnRow(site, queue, work))}</tbody>
    </table>
  `;
  const emptyNotice = html`<p class="none quiet">No worker reports a finished handler.</p>`;
  return html`
    <div class="card activity">
      <div id="hour" data-live>${chart}</div>
      <div id="urns" role="region" aria-label="Work by URN" tabindex="0" data-live>
        ${urns.length > 0 ? table : emptyNotice}
      </div>
    </div>
  `;
}

function urnRow(site: Site, queue: string, work: UrnWork): Html {
  const { urn, handled, failed, typicalMs, lastError: last } = work;
  const traceLink = last?.messageId &&
    html`<a href="${site.link("trace", { id: last.messageId, queue })}">${
      shown(last.messageId)
    }</a>`;
  const error = last && html`
    ${failure(last.message, last.cause ? [last.cause] : [])}
    <p class="quiet">${ago(last.atMs, site.now())} <code>${traceLink}</code></p>
  `;
  return html`
    <tr>
      <th scope="row"><code>${shown(urn)}</code>${error}</th>
      <td class="number" data-label="Handled">${count(handled)}</td>
      <td class="number" data-label="Failed">${count(failed)}</td>
      <td class="number" data-label="Typical">${runTime(typicalMs)}</td>
    </tr>
  `;
}
