/**
 * The page "Jobs": those that run or wait for their parts, or those in one state.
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
  noJobs,
  noneFound,
  OLD_JOBS,
  SEARCH_CUT,
  SEARCH_SKIPS,
  SOME_JOBS,
  STUCK_JOBS,
} from "../../text/job_words.ts";
import type { Site } from "../site.ts";
import { ago, count, due, duration, type Html, shown } from "./format.ts";
import { causeLinks, retryAllButton } from "./job_retry.ts";
import { errorOf, jobHeader } from "./job_status.ts";
import { emptyState, type Frame, icon, layout, warningList } from "./layout.ts";
import { paged } from "./pager.ts";

/** What the address asks for. */
interface Query {
  readonly state?: JobDetails["state"];
  readonly urn: string | undefined;
  readonly after?: string | undefined;
}

/** The page. A list that has reached its limit is costly, and is renewed less often. */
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
  const allRunning = site.link("jobs", { state: "running", urn });
  const allFailed = site.link("jobs", { state: "failed", urn });
  const toFailed = html`<a class="button primary" href="${allFailed}">Show the failed jobs</a>`;
  const content = html`
    ${warningList(site, isComplete ? [] : [SOME_JOBS])}
    ${jobs.length === 0 && isComplete && !mayLackStuck &&
      emptyState(
        "inbox",
        "No jobs at work",
        `${withCompanionHint(site, noJobs(urn))} To see others, choose a state.`,
        toFailed,
      )}
    ${table(site, `${count(running.length)} running`, items.filter(isRunning))}
    ${table(
      site,
      `${count(waiting.length)} waiting for parts`,
      items.filter((job) => !isRunning(job)),
    )}
    ${pager}
    ${mayLackStuck &&
      html`<p class="quiet">${STUCK_JOBS} To find it, choose <a href="${allRunning}">Running</a>.</p>`}
  `;
  return frame(site, content, { urn }, { everyMs: isComplete ? 5_000 : 30_000 });
}

/** One answer of a search. It may have read many records, so it is never renewed. */
export function jobSearchPage(
  site: Site,
  { jobs, next, isCut, skips, mayLackOld }: JobSearch,
  query: Query & Pick<JobDetails, "state">,
): Html {
  const { state, urn, after } = query;
  const isWhole = !next && !after;
  const title = `${count(jobs.length)} ${state}${isWhole ? "" : " on this page"}`;
  const none = withCompanionHint(site, noneFound(state, isWhole, urn));
  const onward = site.link("jobs", { state, urn, after: next });
  const pager = html`
    <nav class="heading" aria-label="Pages">
      <a class="button" href="${onward}">${isCut || mayLackOld ? "Search further" : "Next"}</a>
    </nav>
  `;
  const content = html`
    ${warningList(site, isCut ? [SEARCH_CUT, ...(skips ? [SEARCH_SKIPS] : [])] : [])}
    ${jobs.length === 0 && emptyState("inbox", "No match", none)}
    ${state === "failed" && causeLinks(site, jobs, urn)}
    ${table(site, title, jobs, state === "failed" ? retryAllButton(site, urn) : undefined)}
    ${mayLackOld && html`<p class="quiet">${OLD_JOBS}</p>`}
    ${next && pager}
    ${state === "failed" && html`<p class="quiet">${FAILURES_EXPIRE} of each queue.</p>`}
  `;
  return frame(site, content, query);
}

/** The page of a client that cannot have jobs. */
export function jobsWithoutCompanion(site: Site): Html {
  const text = "Jobs are kept in the companion of the workers. Give this client the same one.";
  return frame(site, emptyState("inbox", "No companion", text));
}

function choices(site: Site, { state, urn }: Query): Html {
  const tabs = [undefined, ...JOB_STATES].map((one) => {
    const name = one ? one[0]!.toUpperCase() + one.slice(1) : "At work";
    const href = site.link("jobs", { state: one, urn });
    return html`<a href="${href}" aria-current="${one === state ? "page" : "false"}">${name}</a>`;
  });
  return html`
    <nav class="tabs" aria-label="States">${tabs}</nav>
    <form class="filter" role="search" aria-label="Jobs" action="${site.link("jobs")}">
      ${state && html`<input type="hidden" name="state" value="${state}">`}
      <span class="field">
        ${icon("search")}
        <input name="urn" value="${urn}" aria-label="URN" placeholder="Only the jobs with this URN">
      </span>
      <button class="button">Filter</button>
    </form>
  `;
}

function frame(site: Site, content: Html, query?: Query, live?: Frame["live"]): Html {
  const page = html`
    <div class="heading">
      <h1>Jobs</h1>
    </div>
    ${query && choices(site, query)}
    <div id="jobs" data-live>${content}</div>
  `;
  return layout(site, { title: "Jobs", parents: [], ...(live && { live }) }, page);
}

function ageOf({ sinceMs, dueAtMs }: JobDetails, nowMs: number): Html | string {
  if (dueAtMs !== undefined) return html`<span>due ${due(dueAtMs, nowMs)}</span>`;
  return duration(sinceMs === undefined ? null : nowMs - sinceMs);
}

function table(
  site: Site,
  title: string,
  jobs: readonly JobDetails[],
  action?: Html,
): Html | undefined {
  if (jobs.length === 0) return undefined;
  const nowMs = site.now();
  const hasErrors = jobs.every(({ state }) => state === "failed" || state === "retrying");
  const cellsOf = (job: JobDetails): Html =>
    hasErrors
      ? html`
        <td data-label="Error">${errorOf(job) ?? "–"}</td>
        <td data-label="Attempt">${count(job.attempt)}</td>
      `
      : html`
        <td data-label="Progress">${shown(jobProgress(job) ?? "–", 80)}</td>
        <td data-label="Age">${ageOf(job, nowMs)}</td>
      `;
  const rows = jobs.map((job) =>
    html`
      <tr>
        ${jobHeader(site, job)}
        ${cellsOf(job)}
        <td data-label="Updated">${ago(job.updatedAtMs, nowMs)}</td>
      </tr>
    `
  );
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${title}</h2>
        ${action}
      </div>
      <table class="rows jobs">
        <thead>
          <tr>
            <th>Job</th>
            <th>${hasErrors ? "Error" : "Progress"}</th>
            <th>${hasErrors ? "Attempt" : "Age"}</th>
            <th>Updated</th>
          </tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
  `;
}
