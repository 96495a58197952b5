/**
 * Renders the inspector's list of recurring schedules, and the page that confirms removing one. The
 * list appears on the overview and above a queue's timers.
 *
 * @module
 */

import type { Schedule } from "@bq/core/companion";
import type { Location } from "@bq/core/operations";
import { html } from "hono/html";
import { ruleText } from "../../text/schedule_rule.ts";
import { SCHEDULE_REMOVAL } from "../../text/words.ts";
import { cancelLink } from "../navigation.ts";
import type { Site } from "../site.ts";
import { countWithNoun, displayText, due, formatDate, type Html } from "./format.ts";
import { formatLocation, layout } from "./layout.ts";

/** Renders each schedule's rule and its last and next run. Returns undefined for an empty list. */
export function scheduleList(site: Site, schedules: readonly Schedule[]): Html | undefined {
  if (schedules.length === 0) return undefined;
  const formatsByZone = new Map<string, Intl.DateTimeFormat | undefined>();
  // Shows a time in UTC, and below it in the rule's time zone if the rule has another.
  const times = (atMs: number | null, rule: Schedule["rule"]): Html => {
    const zone = zoneCandidateOf(rule);
    if (!formatsByZone.has(zone)) formatsByZone.set(zone, createZoneFormat(zone));
    const format = formatsByZone.get(zone);
    const utc = formatDate(atMs);
    if (format === undefined || utc === "–") return html`${utc}`;
    return html`<div>${utc}<p class="quiet">${format.format(atMs!)} ${zone}</p></div>`;
  };
  const rows = schedules.map(({ name, queue, urn, nextAtMs, lastAtMs, rule }) =>
    html`
      <tr>
        <th scope="row">
          <a class="title" id="${elementId("timers", name)}" href="${site.link("messages", {
            queue,
            timers: true,
          })}">${displayText(
            name,
          )}</a>
          <p class="quiet"><code>${displayText(urn)}</code> to ${displayText(queue)}</p>
        </th>
        <td data-label="Rule">${rule ? html`<code>${displayText(ruleText(rule))}</code>` : "-"}</td>
        <td data-label="Last">${lastAtMs === undefined ? "-" : times(lastAtMs, rule)}</td>
        <td data-label="Next">${nextAtMs === null ? "never" : due(nextAtMs, site.now())}</td>
        <td data-label="At">${times(nextAtMs, rule)}</td>
        ${site.options.write && html`<td>${actionButtons(site, name, queue)}</td>`}
      </tr>
    `
  );
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${countWithNoun(schedules.length, "schedule")}</h2>
      </div>
      <table class="rows schedules">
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

/** Returns the last word of a rule, which is where a cron pattern has its time zone, if any. */
function zoneCandidateOf(rule: Schedule["rule"]): string {
  return / ([A-Za-z]\S*)$/.exec(rule ?? "")?.[1] ?? "UTC";
}

/** Returns undefined for UTC, and for a word that is not a time zone, such as `MON`. */
function createZoneFormat(timeZone: string): Intl.DateTimeFormat | undefined {
  try {
    // The Swedish locale writes dates as `formatDate` does: 2026-03-01 09:00:00.
    const format = new Intl.DateTimeFormat("sv-SE", {
      timeZone,
      dateStyle: "short",
      timeStyle: "medium",
    });
    return format.resolvedOptions().timeZone === "UTC" ? undefined : format;
  } catch {
    return undefined;
  }
}

/** Returns an id that survives a live update, so that the page's script can restore the focus. */
function elementId(role: "timers" | "run" | "remove", schedule: string): string {
  return `schedule-${role}-${encodeURIComponent(schedule.toWellFormed())}`;
}

/** "Run" opens the preview of sending the schedule's timer now. "Remove" opens `removalPage`. */
function actionButtons(site: Site, schedule: string, queue: string): Html {
  const planUrl = site.link("plan", { queue, timers: true, schedule });
  const removeUrl = site.link("unschedule", { schedule });
  return html`
    <form class="actions" method="post" action="${planUrl}">
      <button class="button" id="${elementId(
        "run",
        schedule,
      )}" name="action" value="now">Run</button>
      <a class="button risky" id="${elementId("remove", schedule)}" href="${removeUrl}">Remove</a>
    </form>
  `;
}

export function removalPage(site: Site, { name, queue, urn }: Schedule, location: Location): Html {
  const title = `Remove the schedule ${displayText(name)}`;
  const timersUrl = site.link("messages", { queue, timers: true });
  const removeUrl = site.link("unschedule", { schedule: name });
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    <form class="card editor" method="post" action="${removeUrl}">
      <p>The schedule sends <code>${displayText(urn)}</code> to ${displayText(queue)}.</p>
      <p>${SCHEDULE_REMOVAL}</p>
      <p>On ${formatLocation(site, location)}</p>
      <div class="actions">
        <button class="button danger">Remove now</button>
        ${cancelLink(timersUrl)}
      </div>
    </form>
  `;
  return layout(site, { title, parents: [[queue, timersUrl]] }, content);
}
