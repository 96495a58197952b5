/**
 * The page "Jobs": those that run, and those that wait for their parts.
 *
 * @module
 */

import type { JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import { jobProgress, NO_JOBS, SOME_JOBS } from "../../job_words.ts";
import type { Site } from "../site.ts";
import { ago, count, duration, type Html, shown } from "./format.ts";
import { jobHeader } from "./job_status.ts";
import { emptyState, type Frame, layout, warningList } from "./layout.ts";
import { paged } from "./pager.ts";

/** The page. A list that has reached its limit is costly, and is renewed less often. */
export function jobsPage(
  site: Site,
  { jobs, isComplete }: { readonly jobs: readonly JobDetails[]; readonly isComplete: boolean },
  page: string | undefined,
): Html {
  const isRunning = ({ state }: JobDetails): boolean => state === "running";
  const [running, waiting] = [jobs.filter(isRunning), jobs.filter((job) => !isRunning(job))];
  const linkTo = (page: string): string => site.link("jobs", { page });
  const { items, pager } = paged([...running, ...waiting], page, linkTo);
  const content = html`
    ${warningList(site, isComplete ? [] : [SOME_JOBS])}
    ${jobs.length === 0 && isComplete &&
      emptyState("inbox", "No jobs at work", `${NO_JOBS} To see any other job, search for its id.`)}
    ${table(site, `${count(running.length)} running`, items.filter(isRunning))}
    ${table(
      site,
      `${count(waiting.length)} waiting for parts`,
      items.filter((job) => !isRunning(job)),
    )}
    ${pager}
  `;
  return frame(site, content, { everyMs: isComplete ? 5_000 : 30_000 });
}

/** The page of a client that cannot have jobs. */
export function jobsWithoutCompanion(site: Site): Html {
  const text = "Jobs are kept in the companion of the workers. Give this client the same one.";
  return frame(site, emptyState("inbox", "No companion", text));
}

function frame(site: Site, content: Html, live?: Frame["live"]): Html {
  const page = html`
    <div class="heading">
      <h1>Jobs</h1>
    </div>
    <div id="jobs" data-live>${content}</div>
  `;
  return layout(site, { title: "Jobs", parents: [], ...(live && { live }) }, page);
}

function table(site: Site, title: string, jobs: readonly JobDetails[]): Html | undefined {
  if (jobs.length === 0) return undefined;
  const nowMs = site.now();
  const rows = jobs.map((job) =>
    html`
      <tr>
        ${jobHeader(site, job)}
        <td data-label="Progress">${shown(jobProgress(job) ?? "–", 80)}</td>
        <td data-label="Age">${duration(
          job.sinceMs === undefined ? null : nowMs - job.sinceMs,
        )}</td>
        <td data-label="Updated">${ago(job.updatedAtMs, nowMs)}</td>
      </tr>
    `
  );
  return html`
    <section class="card">
      <div class="toolbar">
        <h2>${title}</h2>
      </div>
      <table class="rows jobs">
        <thead>
          <tr>
            <th>Job</th>
            <th>Progress</th>
            <th>Age</th>
            <th>Updated</th>
          </tr>
        </thead>
        <tbody>${rows}</tbody>
      </table>
    </section>
  `;
}
