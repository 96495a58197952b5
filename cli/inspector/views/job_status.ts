/**
 * Renders the inspector's page for one job of `@bq/core/jobs`, and the page that confirms
 * cancelling it. A job may wait for child jobs, called its _parts_.
 *
 * @module
 */

import { type JobDetails, locationOf } from "@bq/core/operations";
import { html } from "hono/html";
import {
  cancelEffect,
  canRetry,
  currentPartError,
  filterOf,
  IN_OUTBOX,
  isUnfinished,
  otherPartsLabel,
  partCounts,
  progressOf,
  retryLine,
  wasDropped,
} from "../../text/job_words.ts";
import type { Site } from "../site.ts";
import { failure } from "./failure.ts";
import {
  ago,
  countWithNoun,
  displayText,
  due,
  duration,
  errorText,
  formatCount,
  formatDate,
  type Html,
} from "./format.ts";
import { retryButton } from "./job_retry.ts";
import { factList, formatLocation, layout } from "./layout.ts";
import { paged } from "./pager.ts";

/** The CSS class of each job state's badge. `ready` and `inFlight` are used only for colour. */
const CHIP_CLASSES: Readonly<Record<JobDetails["state"], string>> = {
  waiting: "ready",
  running: "inFlight",
  retrying: "warn",
  done: "inFlight",
  failed: "bad",
  cancelled: "",
};

/** Each refresh reads a job's parts, so a job with more parts than this refreshes less often. */
const MAX_PARTS_FOR_FAST_REFRESH = 500;

/** Renders a job's state as a coloured badge, which the stylesheet calls a chip. */
export function jobChip({ state }: JobDetails): Html {
  return html`<span class="chip ${CHIP_CLASSES[state]}">${state}</span>`;
}

/** Renders the first cell of a job's table row: its id, URN and queue. */
export function jobHeader(site: Site, { id, urn, queue }: JobDetails): Html {
  return html`
    <th scope="row">
      <a class="title" href="${site.link("jobs", { id })}">${displayText(id)}</a>
      <p class="quiet line">${urn && html`
        <code>${displayText(urn)}</code>
      `}on ${displayText(queue ?? "–")}</p>
    </th>
  `;
}

/**
 * Renders a job's page, which refreshes itself if the job is unfinished. `job` must have been read
 * with `allParts`, and `page` selects a page of those parts. `readsLargeParts` is kept in the
 * page's links.
 */
export function jobStatusPage(
  site: Site,
  job: JobDetails,
  page?: string,
  readsLargeParts: boolean = false,
): Html {
  const { id, urn, queue, sinceMs, worker, attempt, parentId, parts, outboxRow } = job;
  const pageUrl = (page: string | undefined): string =>
    site.link("jobs", { id, page, parts: readsLargeParts ? "all" : undefined });
  const progress = progressOf(job);
  const nowMs = site.now();
  const link = (text: string, href: string): Html =>
    html`<a href="${href}">${displayText(text)}</a>`;
  const details = factList([
    ["State", html`${jobChip(job)}${sinceMs !== undefined && ` for ${duration(nowMs - sinceMs)}`}`],
    ["Outbox", outboxRow && IN_OUTBOX],
    [
      "Relay's error",
      outboxRow?.lastError ? errorText({ message: outboxRow.lastError }, 500) : undefined,
    ],
    [job.state === "retrying" ? "Next attempt" : "Due", dueTime(job, nowMs)],
    ["URN", urn && html`<code>${displayText(urn)}</code>`],
    ["Queue", queue === null ? undefined : link(queue, site.link("messages", { queue }))],
    ["Worker", worker && link(worker, site.link("workers", { queue: queue! }))],
    ["Attempt", attempt > 0 ? formatCount(attempt) : undefined],
    ["Updated", ago(job.updatedAtMs, nowMs)],
    ["Progress", progress && html`<code>${displayText(progress, 1_000)}</code>`],
    ["Result", job.isResultEncrypted && "[encrypted]"],
    ["Parts", partCounts(job)],
    ["Part of", parentId && link(parentId, site.link("jobs", { id: parentId }))],
    ["Error", jobError(job)],
    [job.state === "failed" ? "To retry it" : "To retry its parts", retryCommand(site, job)],
    ["To run it", wasDropped(job) ? "Publish it again. A drop leaves no dead letter." : undefined],
  ]);
  const cancelButton = site.options.write === true && isUnfinished(job) &&
    html`<a class="button risky" href="${site.link("cancel", { id })}">Cancel job</a>`;
  const searchUrl = site.link("trace", { id, queue: queue ?? undefined, messages: true });
  const content = html`
    <div class="heading">
      <div>
        <h1>Job</h1>
        <p class="quiet"><code>${displayText(id)}</code></p>
      </div>
      <div class="actions" id="job-actions" data-live>
        ${retryButton(site, job)}
        ${deadLetterLink(site, job)}
        ${!outboxRow && html`<a class="button" href="${searchUrl}">Search for its messages</a>`}
        ${cancelButton}
      </div>
    </div>
    <div id="job" data-live>
      ${job.outboxError && html`<p class="notice warn">${errorText(job.outboxError, 1_000)}</p>`}
      <section class="card">${details}</section>
      ${partsTable(site, job, page, pageUrl)}
      ${unreadPartsNote(site, job)}
    </div>
  `;
  const isCostly = readsLargeParts || (parts?.total ?? 0) > MAX_PARTS_FOR_FAST_REFRESH;
  const everyMs = isCostly ? 15_000 : 2_000;
  const parents = [["Jobs", site.link("jobs")] as const];
  return layout(site, {
    title: "Job",
    parents,
    ...(isUnfinished(job) && { live: { everyMs, from: pageUrl(page) } }),
  }, content);
}

function dueTime({ state, dueAtMs }: JobDetails, nowMs: number): Html | undefined {
  if (dueAtMs === undefined) return undefined;
  const jitterNote = state === "retrying" && dueAtMs > nowMs && " (jitter can make it earlier)";
  return html`${formatDate(dueAtMs)}, ${due(dueAtMs, nowMs)}${jitterNote}`;
}

function unreadPartsNote(site: Site, { id, unreadPartCount }: JobDetails): Html | undefined {
  if (unreadPartCount === undefined) return undefined;
  const text =
    `Because results are large, this page has not read ${
      countWithNoun(unreadPartCount, "finished part")
    }. ` +
    "None of them has failed, but some may be cancelled or have parts of their own.";
  const href = site.link("jobs", { id, parts: "all" });
  return html`<p class="notice"><span>${text}</span><a href="${href}">Read all parts</a></p>`;
}

export function cancelPage(site: Site, job: JobDetails): Html {
  const { id, urn, state, queue, parentId } = job;
  const backUrl = site.link("jobs", { id });
  const content = html`
    <div class="heading">
      <h1>Cancel this job</h1>
    </div>
    <form class="card editor" method="post" action="${site.link("cancel", { id })}">
      <p><code>${displayText(id)}</code>${urn &&
        ` (${displayText(urn)})`} is ${state} on ${displayText(
          queue ?? "–",
        )}.</p>
      <p>${cancelEffect(job)}</p>
      <p>On ${formatLocation(site, locationOf(site.bq))}</p>
      <div class="actions">
        <button class="button danger">Cancel the job</button>
        <a class="button" href="${backUrl}">Keep it</a>
        ${parentId &&
          html`<a class="button" href="${site.link("jobs", { id: parentId })}">Open the parent</a>`}
      </div>
    </form>
  `;
  const parents = [["Jobs", site.link("jobs")], [id, backUrl]] as const;
  return layout(site, { title: "Cancel this job", parents }, content);
}

/** Renders a job's last error and its causes, if it has an error. */
export function jobError(job: JobDetails): Html | undefined {
  const { error, cause } = job;
  const partError = currentPartError(job);
  if (partError !== undefined) return failure(partError, []);
  return error && failure(`${error.name}: ${error.message}`, cause ? [cause] : []);
}

/** Renders the CLI command that retries a failed job, for a read-only inspector with no button. */
function retryCommand({ options }: Site, job: JobDetails): Html | undefined {
  if (!canRetry(job) || options.write === true) return undefined;
  return html`<code>${displayText(retryLine("bq", job), 1_000)}</code>`;
}

/** Links to the page of a part that has parts of its own. */
function ownPartsLink(site: Site, part: JobDetails): Html | undefined {
  if (part.parts === undefined) return undefined;
  const href = `${site.link("jobs", { id: part.id })}#parts`;
  return html`<p class="quiet line"><a href="${href}">${partCounts(part)}</a></p>`;
}

function deadLetterLink(site: Site, job: JobDetails): Html | undefined {
  if (job.state !== "failed" || job.queue === null || wasDropped(job)) return undefined;
  const href = site.link("messages", { queue: job.queue, dead: true, where: filterOf(job) });
  return html`<a class="button" href="${href}">Find its dead letter</a>`;
}

/**
 * Renders one page of a job's parts: first the failed, then the cancelled, and then those that are
 * unfinished or have parts of their own.
 */
function partsTable(
  site: Site,
  job: JobDetails,
  page: string | undefined,
  pageUrl: (page: string) => string,
): Html | undefined {
  const { failedParts = [], cancelledParts = [], otherParts = [] } = job;
  const linkTo = (page: string): string => `${pageUrl(page)}#parts`;
  const { items, pager } = paged([...failedParts, ...cancelledParts, ...otherParts], page, linkTo);
  if (items.length === 0) return undefined;
  // A failed part may be counted but not listed, if it has expired or is on a hidden queue.
  const failedCount = Math.max(failedParts.length, job.parts?.failed ?? 0);
  const countPrefix = failedParts.length < failedCount
    ? `${formatCount(failedParts.length)} of `
    : "";
  const title = [
    failedParts.length > 0 && countPrefix + countWithNoun(failedCount, "failed part"),
    cancelledParts.length > 0 && countWithNoun(cancelledParts.length, "cancelled part"),
    otherParts.length > 0 && `${formatCount(otherParts.length)} ${otherPartsLabel(job)}`,
  ].filter(Boolean).join(", ");
  const rows = items.map((part) =>
    html`
      <tr>
        ${jobHeader(site, part)}
        <td data-label="State">
          ${part.state === "failed" ? jobError(part) : jobChip(part)}${ownPartsLink(site, part)}
        </td>
        <td>${deadLetterLink(site, part)}</td>
      </tr>
    `
  );
  return html`
    <section class="card" id="parts">
      <div class="toolbar">
        <h2>${title}</h2>
      </div>
      <table class="rows jobs parts">
        <thead>
          <tr>
            <th>Part</th>
            <th>State</th>
            <th>Actions</th>
          </tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
    ${pager}
  `;
}
