/**
 * Renders the pages that report the outcome of a change that has no plan with a report of its own.
 *
 * @module
 */

import type { Schedule } from "@bq/core/companion";
import type { JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import { backLink } from "../navigation.ts";
import type { Site } from "../site.ts";
import { displayText, type Html } from "./format.ts";
import { emptyState, layout } from "./layout.ts";

/** Explains that a job finished before it could be cancelled. */
export function lateCancelPage(site: Site, { id, state }: JobDetails): Html {
  const title = "The job had already finished";
  const jobUrl = site.link("jobs", { id });
  const outcome = state === "failed" ? "has failed" : `is ${state}`;
  const text = html`<code>${displayText(id)}</code> ${outcome}, so it was not cancelled.`;
  const link = html`<a class="button primary" href="${jobUrl}">Back to the job</a>`;
  const content = html`
    <h1 class="unseen">Cancel this job</h1>
    ${emptyState("alert", title, text, link)}
  `;
  return layout(site, { title, parents: [["Jobs", site.link("jobs")], [id, jobUrl]] }, content);
}

export function scheduleRemovedPage(site: Site, { name, queue, urn }: Schedule): Html {
  const title = "The schedule was removed";
  const text = `'${displayText(name)}' no longer sends ${displayText(urn)} to ${
    displayText(queue)
  }.`;
  const link = backLink("back", site.link(""), "Back to the queues", "button primary");
  const content = html`
    <h1 class="unseen">Remove a schedule</h1>
    ${emptyState("check", title, text, link)}
  `;
  const timersUrl = site.link("messages", { queue, timers: true });
  return layout(site, { title, parents: [[queue, timersUrl]] }, content);
}
