/**
 * Renders the inspector's "Jobs" page. A _job_ is a message whose state is recorded in the
 * _companion_, a database alongside the broker. A job may wait for child jobs, called its _parts_.
 *
 * The default tab lists the jobs that are running or waiting for parts. Each other tab searches for
 * the jobs in one state.
 *
 * @module
 */

import type { JobDetails, JobSearch, listJobs } from "@bq/core/operations";
import { html } from "hono/html";
import { withCompanionHint } from "../../text/companion_hint.ts";
import {
  FAILURES_EXPIRE,
  JOB_STATES,
  jobProgress,
  LIST_INCOMPLETE,
  MAY_MISS_OLD_JOBS,
  MAY_MISS_STUCK_JOBS,
  noJobs,
  noneFound,
  SEARCH_CUT,
  SEARCH_SKIPS,
} from "../../text/job_words.ts";
import type { Site } from "../site.ts";
import { ago, displayText, due, duration, formatCount, type Html } from "./format.ts";
import { causeLinks, retryAllButton } from "./job_retry.ts";
import { jobError, jobHeader } from "./job_status.ts";
import { emptyState, icon, layout, type PageOptions, warningList } from "./layout.ts";
import { paged } from "./pager.ts";

/** The page's query parameters. `state` is absent on the default tab. */
interface JobQuery {
  readonly state?: JobDetails["state"];
  /** Limits the list to one message type. */
  readonly urn: string | undefined;
  /** The cursor at which a search continues. Absent on the first page. */
  readonly after?: string | undefined;
}

/**
 * Renders the default tab. `isComplete` is false if the listing reached its read limit. Such a
 * listing is expensive, so the page then refreshes less often. `mayLackStuck` is true if a job that
 * has hung for over five minutes may be missing.
 */
export function jobsPage(
  site: Site,
  { jobs, isComplete, mayLackStuck }: Awaited<ReturnType<typeof listJobs>>,
  urn: string | undefined,
  page: string | undefined,
): Html {
  const isRunning = ({ state }: JobDetails): boolean => state === "running";
  const [running, waiting] = [jobs.filter(isRunning), jobs.filter((job) => !isRunning(job))];
  const linkTo = (page: string): string => site.link("jobs", { urn, page });
  const { items, pager } = paged([...running, ...waiting], page, linkTo);
  const runningUrl = site.link("jobs", { state: "running", urn });
  const failedUrl = site.link("jobs", { state: "failed", urn });
  const failedLink = html`<a class="button primary" href="${failedUrl}">Show the failed jobs</a>`;
  const content = html`
    ${warningList(site, isComplete ? [] : [LIST_INCOMPLETE])}
    ${jobs.length === 0 && isComplete && !mayLackStuck &&
      emptyState(
        "inbox",
        "No jobs in progress",
        `${withCompanionHint(site, noJobs(urn))} To see other jobs, choose a state above.`,
        failedLink,
      )}
    ${renderJobTable(site, `${formatCount(running.length)} running`, items.filter(isRunning))}
    ${renderJobTable(
      site,
      `${formatCount(waiting.length)} waiting for parts (child jobs)`,
      items.filter((job) => !isRunning(job)),
    )}
    ${pager}
    ${mayLackStuck &&
      html`<p class="quiet">${MAY_MISS_STUCK_JOBS} To find such a job, choose <a href="${runningUrl}">Running</a>.</p>`}
  `;
  return jobsLayout(site, content, { urn }, { everyMs: isComplete ? 5_000 : 30_000 });
}

/**
 * Renders one page of a search by state. It never refreshes, because a search may read many
 * records. Three flags report an incomplete result:
 *
 * - `isCut`: the search reached its read limit before it had filled the page.
 * - `skips`: the next page skips some records.
 * - `mayLackOld`: jobs that have not changed for six days may be missing.
 */
export function jobSearchPage(
  site: Site,
  { jobs, next, isCut, skips, mayLackOld }: JobSearch,
  query: JobQuery & Pick<JobDetails, "state">,
): Html {
  const { state, urn, after } = query;
  const isOnlyPage = !next && !after;
  const title = `${formatCount(jobs.length)} ${state}${isOnlyPage ? "" : " on this page"}`;
  const emptyText = withCompanionHint(site, noneFound(state, isOnlyPage, urn));
  const nextUrl = site.link("jobs", { state, urn, after: next });
  const pager = html`
    <nav class="heading" aria-label="Pages">
      <a class="button" href="${nextUrl}">${isCut || mayLackOld ? "Search further" : "Next"}</a>
    </nav>
  `;
  const content = html`
    ${warningList(site, isCut ? [SEARCH_CUT, ...(skips ? [SEARCH_SKIPS] : [])] : [])}
    ${jobs.length === 0 && emptyState("inbox", "No match", emptyText)}
    ${state === "failed" && causeLinks(site, jobs, urn)}
    ${renderJobTable(site, title, jobs, state === "failed" ? retryAllButton(site, urn) : undefined)}
    ${mayLackOld && html`<p class="quiet">${MAY_MISS_OLD_JOBS}</p>`}
    ${next && pager}
    ${state === "waiting" && outboxNote(site)}
    ${state === "failed" && html`<p class="quiet">${FAILURES_EXPIRE} of each queue.</p>`}
  `;
  return jobsLayout(site, content, query);
}

/** A job in the outbox has no record yet, so only a lookup by its id can find it. */
function outboxNote({ options }: Site): Html {
  const advice = options.outbox
    ? "To find such a job, search for its id."
    : "To find such a job by its id, set the inspector's option 'outbox'.";
  return html`<p class="quiet">This list leaves out jobs that still wait in an outbox. ${advice}</p>`;
}

export function jobsWithoutCompanion(site: Site): Html {
  const text = "Jobs are recorded in a companion store (a database alongside the broker), but " +
    "this inspector has no companion. To see jobs, give the inspector's client the same " +
    "companion as your workers.";
  return jobsLayout(site, emptyState("inbox", "No companion", text));
}

function renderTabsAndFilter(site: Site, { state, urn }: JobQuery): Html {
  const tabs = [undefined, ...JOB_STATES].map((tabState) => {
    const name = tabState ? tabState[0]!.toUpperCase() + tabState.slice(1) : "At work";
    const href = site.link("jobs", { state: tabState, urn });
    return html`<a href="${href}" aria-current="${
      tabState === state ? "page" : "false"
    }">${name}</a>`;
  });
  return html`
    <nav class="tabs" aria-label="States">${tabs}</nav>
    <form class="filter" role="search" aria-label="Jobs" action="${site.link("jobs")}">
      ${state && html`<input type="hidden" name="state" value="${state}">`}
      <span class="field">
        ${icon("search")}
        <input name="urn" value="${urn}" aria-label="URN" placeholder="A URN, or a pattern with *">
      </span>
      <button class="button">Filter</button>
    </form>
  `;
}

/** Wraps the content in the page's layout. Without `query`, the tabs and filter are omitted. */
function jobsLayout(site: Site, content: Html, query?: JobQuery, live?: PageOptions["live"]): Html {
  const page = html`
    <div class="heading">
      <h1>Jobs</h1>
    </div>
    ${query && renderTabsAndFilter(site, query)}
    <div id="jobs" data-live>${content}</div>
  `;
  return layout(site, { title: "Jobs", parents: [], ...(live && { live }) }, page);
}

function ageOrDueTime({ sinceMs, dueAtMs }: JobDetails, nowMs: number): Html | string {
  if (dueAtMs !== undefined) return html`<span>due ${due(dueAtMs, nowMs)}</span>`;
  return duration(sinceMs === undefined ? null : nowMs - sinceMs);
}

function nextAttempt({ dueAtMs }: JobDetails, nowMs: number): Html | undefined {
  if (dueAtMs === undefined) return undefined;
  return html`<p class="quiet">next due ${due(dueAtMs, nowMs)}</p>`;
}

function renderJobTable(
  site: Site,
  title: string,
  jobs: readonly JobDetails[],
  toolbarButton?: Html,
): Html | undefined {
  if (jobs.length === 0) return undefined;
  const nowMs = site.now();
  const showsErrors = jobs.every(({ state }) => state === "failed" || state === "retrying");
  const renderDetailCells = (job: JobDetails): Html =>
    showsErrors
      ? html`
        <td data-label="Error">${jobError(job) ?? "–"}</td>
        <td data-label="Attempt">${formatCount(job.attempt)}${nextAttempt(job, nowMs)}</td>
      `
      : html`
        <td data-label="Progress">${displayText(jobProgress(job) ?? "–", 80)}</td>
        <td data-label="Age">${ageOrDueTime(job, nowMs)}</td>
      `;
  const rows = jobs.map((job) =>
    html`
      <tr>
        ${jobHeader(site, job)}
        ${renderDetailCells(job)}
        <td data-label="Updated">${ago(job.updatedAtMs, nowMs)}</td>
      </tr>
    `
  );
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${title}</h2>
        ${toolbarButton}
      </div>
      <table class="rows jobs">
        <thead>
          <tr>
            <th>Job</th>
            <th>${showsErrors ? "Error" : "Progress"}</th>
            <th>${showsErrors ? "Attempt" : "Age"}</th>
            <th>Updated</th>
          </tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
  `;
}
