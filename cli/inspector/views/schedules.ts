/**
 * The recurring schedules, on the first page and above the timers of their queue.
 *
 * @module
 */

import type { Schedule } from "@bq/core/companion";
import type { Location } from "@bq/core/operations";
import { html } from "hono/html";
import { SCHEDULE_REMOVAL } from "../../text/words.ts";
import type { Site } from "../site.ts";
import { counted, date, due, type Html, shown } from "./format.ts";
import { layout, placeText } from "./layout.ts";

/** A card with the rule and the ticks of each schedule; nothing without one. */
export function scheduleList(site: Site, schedules: readonly Schedule[]): Html | undefined {
  if (schedules.length === 0) return undefined;
  const rows = schedules.map(({ name, queue, urn, nextAtMs, lastAtMs, rule }) =>
    html`
      <tr>
        <th scope="row">
          <a class="title" href="${site.link("messages", { queue, timers: true })}">${shown(
            name,
          )}</a>
          <p class="quiet line"><code>${shown(urn)}</code> to ${shown(queue)}</p>
        </th>
        <td data-label="Rule">${rule ? html`<code>${shown(rule)}</code>` : "-"}</td>
        <td data-label="Last">${lastAtMs === undefined ? "-" : date(lastAtMs)}</td>
        <td data-label="Next">${nextAtMs === null ? "never" : due(nextAtMs, site.now())}</td>
        <td data-label="At">${date(nextAtMs)}</td>
        ${site.options.write && html`<td>${actions(site, name, queue)}</td>`}
      </tr>
    `
  );
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${counted(schedules.length, "schedule")}</h2>
      </div>
      <table class="rows">
        <thead>
          <tr>
            <th>Schedule</th>
            <th>Rule</th>
            <th>Last</th>
            <th>Next</th>
            <th>At</th>
            ${site.options.write && html`<th>Actions</th>`}
          </tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
  `;
}

function actions(site: Site, schedule: string, queue: string): Html {
  const plan = site.link("plan", { queue, timers: true, schedule });
  return html`
    <form class="actions" method="post" action="${plan}">
      <button class="button" name="action" value="now">Run</button>
      <a class="button risky" href="${site.link("unschedule", { schedule })}">Remove</a>
    </form>
  `;
}

/** The question before a schedule is removed. */
export function removalPage(site: Site, { name, queue, urn }: Schedule, location: Location): Html {
  const title = `Remove the schedule ${shown(name)}`;
  const back = site.link("messages", { queue, timers: true });
  const action = site.link("unschedule", { schedule: name });
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    <form class="card editor" method="post" action="${action}">
      <p>It sends <code>${shown(urn)}</code> to ${shown(queue)}. ${SCHEDULE_REMOVAL}</p>
      <p>On ${placeText(site, location)}</p>
      <div class="actions">
        <button class="button danger">Remove now</button>
        <a class="button" href="${back}">Cancel</a>
      </div>
    </form>
  `;
  return layout(site, { title, parents: [[queue, back]] }, content);
}
