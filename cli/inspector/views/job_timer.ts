/**
 * Marks the jobs in the list of timers. A _parent_ job waits as a timer for other jobs, its _parts_.
 *
 * @module
 */

import type { JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import { partCounts } from "../../text/job_words.ts";
import type { Site } from "../site.ts";
import { displayText, type Html } from "./format.ts";

/** Says that a timer is a parent, a part or a cancelled job. Any other timer gets no mark. */
export function timerJobMark(site: Site, job: JobDetails | undefined): Html {
  if (job === undefined) return html``;
  const { id, parentId, parts, state } = job;
  const link = (id: string, text: string): Html =>
    html`<a href="${site.link("jobs", { id })}">${displayText(text, 60)}</a>`;
  // While a parent still waits for parts, its timer's due time is the deadline for them.
  const waitsForParts = state === "waiting" && parts !== undefined && parts.ended < parts.total;
  const marks = [
    state === "cancelled" && html`
      ${link(id, "Cancelled")}, so it will not run, even if sent.
    `,
    parts && html`
      ${link(id, "Parent job")}: ${partCounts(job)}.
    `,
    waitsForParts && "It stops waiting for them when it is due. ",
    parentId && html`Part of ${link(parentId, parentId)}.`,
  ].filter(Boolean);
  return html`${marks.length > 0 && html`<p class="quiet">${marks}</p>`}`;
}
