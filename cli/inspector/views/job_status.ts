/**
 * The page of one job of `@bq/core/jobs`, and the question before its cancel.
 *
 * @module
 */

import { type JobDetails, locationOf } from "@bq/core/operations";
import { html } from "hono/html";
import {
  cancelEffect,
  filterOf,
  isUnfinished,
  partCounts,
  progressOf,
  retryLine,
} from "../../text/job_words.ts";
import type { Site } from "../site.ts";
import { failure } from "./failure.ts";
import { ago, count, counted, date, due, duration, type Html, shown } from "./format.ts";
import { retryButton } from "./job_retry.ts";
import { facts, layout, placeText } from "./layout.ts";

const CHIPS: Readonly<Record<JobDetails["state"], string>> = {
  waiting: "ready",
  running: "inFlight",
  retrying: "warn",
  done: "inFlight",
  failed: "bad",
  cancelled: "",
};

/** Each renewal reads the parts, so the page of a job with more is renewed less often. */
const FEW_PARTS = 500;

/** The state of a job. */
export function jobChip({ state }: JobDetails): Html {
  return html`<span class="chip ${CHIPS[state]}">${state}</span>`;
}

/** The first cell of a job's row. */
export function jobHeader(site: Site, { id, urn, queue }: JobDetails): Html {
  return html`
    <th scope="row">
      <a class="title" href="${site.link("jobs", { id })}">${shown(id)}</a>
      <p class="quiet line">${urn && html`
        <code>${shown(urn)}</code>
      `}on ${shown(queue ?? "–")}</p>
    </th>
  `;
}

/** The page. */
export function jobStatusPage(site: Site, job: JobDetails): Html {
  const { id, urn, queue, sinceMs, dueAtMs, worker, attempt, parentId, parts } = job;
  const progress = progressOf(job);
  const nowMs = site.now();
  const link = (text: string, href: string): Html => html`<a href="${href}">${shown(text)}</a>`;
  const rows = facts([
    ["State", html`${jobChip(job)}${sinceMs !== undefined && ` for ${duration(nowMs - sinceMs)}`}`],
    ["Due", dueAtMs === undefined ? undefined : html`${date(dueAtMs)}, ${due(dueAtMs, nowMs)}`],
    ["URN", urn && html`<code>${shown(urn)}</code>`],
    ["Queue", queue === null ? undefined : link(queue, site.link("messages", { queue }))],
    ["Worker", worker && link(worker, site.link("workers", { queue: queue! }))],
    ["Attempt", attempt > 0 ? count(attempt) : undefined],
    ["Updated", ago(job.updatedAtMs, nowMs)],
    ["Progress", progress && html`<code>${shown(progress, 1_000)}</code>`],
    ["Parts", partCounts(job)],
    ["Part of", parentId && link(parentId, site.link("jobs", { id: parentId }))],
    ["Error", errorOf(job)],
    ["To retry it", retryAdvice(site, job)],
  ]);
  const cancel = site.options.write === true && isUnfinished(job) &&
    html`<a class="button risky" href="${site.link("cancel", { id })}">Cancel job</a>`;
  const search = site.link("trace", { id, queue: queue ?? undefined, messages: true });
  const content = html`
    <div class="heading">
      <div>
        <h1>Job</h1>
        <p class="quiet"><code>${shown(id)}</code></p>
      </div>
      <div class="actions" id="job-actions" data-live>
        ${retryButton(site, job)}
        ${deadLetterLink(site, job)}
        <a class="button" href="${search}">Search for its messages</a>
        ${cancel}
      </div>
    </div>
    <div id="job" data-live>
      <section class="card">${rows}</section>
      ${failedList(site, job)}
    </div>
  `;
  const everyMs = (parts?.total ?? 0) > FEW_PARTS ? 15_000 : 2_000;
  const parents = [["Jobs", site.link("jobs")] as const];
  return layout(site, {
    title: "Job",
    parents,
    ...(isUnfinished(job) && { live: { everyMs, from: site.link("jobs", { id }) } }),
  }, content);
}

/** The question before a job is cancelled. */
export function cancelPage(site: Site, job: JobDetails): Html {
  const { id, urn, state, queue } = job;
  const back = site.link("jobs", { id });
  const content = html`
    <div class="heading">
      <h1>Cancel this job</h1>
    </div>
    <form class="card editor" method="post" action="${site.link("cancel", { id })}">
      <p><code>${shown(id)}</code>${urn && ` (${shown(urn)})`} is ${state} on ${shown(
        queue ?? "–",
      )}.</p>
      <p>${cancelEffect(job)}</p>
      <p>On ${placeText(site, locationOf(site.bq))}</p>
      <div class="actions">
        <button class="button danger">Cancel the job</button>
        <a class="button" href="${back}">Keep it</a>
      </div>
    </form>
  `;
  const parents = [["Jobs", site.link("jobs")], [id, back]] as const;
  return layout(site, { title: "Cancel this job", parents }, content);
}

/** The last error of a job, and its causes. */
export function errorOf({ error, cause }: JobDetails): Html | undefined {
  return error && failure(`${error.name}: ${error.message}`, cause ? [cause] : []);
}

/** A read-only inspector has no button for a retry, so it names the command. */
function retryAdvice({ options }: Site, job: JobDetails): Html | undefined {
  if (job.state !== "failed" || options.write === true) return undefined;
  return html`<code>${shown(retryLine("bq", job), 1_000)}</code>`;
}

function deadLetterLink(site: Site, job: JobDetails): Html | undefined {
  if (job.state !== "failed" || job.queue === null) return undefined;
  const href = site.link("messages", { queue: job.queue, dead: true, where: filterOf(job) });
  return html`<a class="button" href="${href}">Find its dead letter</a>`;
}

function failedList(site: Site, { failedParts = [], parts }: JobDetails): Html | undefined {
  if (failedParts.length === 0) return undefined;
  const total = Math.max(failedParts.length, parts?.failed ?? 0);
  const some = failedParts.length < total && `${count(failedParts.length)} of `;
  const rows = failedParts.map((part) =>
    html`
      <tr>
        ${jobHeader(site, part)}
        <td data-label="Error">${errorOf(part)}</td>
        <td>${deadLetterLink(site, part)}</td>
      </tr>
    `
  );
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${some}${counted(total, "failed part")}</h2>
      </div>
      <table class="rows jobs parts">
        <thead>
          <tr>
            <th>Part</th>
            <th>Error</th>
            <th>Actions</th>
          </tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
  `;
}
