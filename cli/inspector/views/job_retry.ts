/**
 * Renders the inspector's controls for retrying failed jobs (messages with a status record in
 * `@bq/core/jobs`). Each button leads to a _plan_, a preview that the user must then confirm.
 *
 * A _redrive_ sends dead letters back to their queue regardless of any job's state. A _retry_ also
 * works on dead letters, but skips jobs that are no longer failed. To plan a retry, the inspector
 * must browse the dead letters, so it asks first on a broker that can only browse by receiving.
 *
 * @module
 */

import type { JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import { canRetry } from "../../text/job_words.ts";
import { HAS_FIELDS } from "../form.ts";
import { isRetryAdvice } from "../job_selection.ts";
import type { RetryScope, TrackedPlan } from "../plans.ts";
import type { Query, Site } from "../site.ts";
import { displayText, type Html } from "./format.ts";
import { browseConsentPrompt, layout } from "./layout.ts";

/** Renders the button that retries a job or its failed parts, if the inspector may write. */
export function retryButton(site: Site, job: JobDetails): Html | undefined {
  if (!canRetry(job)) return undefined;
  if (job.failedAncestorId) {
    return html`
      ${renderRetryButton(site, { id: job.failedAncestorId }, "Retry the whole job")}
      ${renderRetryButton(site, { id: job.id }, "Retry only this part")}
    `;
  }
  const label = job.state === "failed" ? "Retry" : "Retry the failed parts";
  return renderRetryButton(site, { id: job.id }, label);
}

/** Renders the button that plans a retry of all failed jobs in the list, on all of its pages. */
export function retryAllButton(site: Site, urn: string | undefined): Html | undefined {
  return renderRetryButton(site, { urn }, "Retry all");
}

/** Links to each queue's Causes tab, where the user can filter the dead letters of these jobs. */
export function causeLinks(
  site: Site,
  jobs: readonly JobDetails[],
  urn: string | undefined,
): Html | undefined {
  const where = urn && `urn:${JSON.stringify(urn)}`;
  const links = [...new Set(jobs.flatMap(({ queue }) => queue ?? []))].map((queue) =>
    html`<a href="${site.link("causes", { queue, where })}">Causes in ${displayText(queue)}</a>`
  );
  if (links.length === 0) return undefined;
  const text = site.options.write === true
    ? "To retry only the jobs for one cause or tenant, open a queue's Causes tab and enter a " +
      "filter, such as error~ECONNREFUSED or data.shop:7. Then press 'Redrive matches', followed " +
      "by 'Retry as jobs'."
    : "See why these jobs failed.";
  return html`<p class="notice"><span>${text}</span>${links}</p>`;
}

/** The controls that suggest a retry instead, on the page that previews a redrive. */
export interface RetryOffer {
  /** Explains how a retry differs. Contains the retry button, unless `mainButton` is set. */
  readonly notice: Html;
  /** The retry button as the page's main action. Set if every dead letter checked is a job. */
  readonly mainButton?: Html;
}

/**
 * Offers a retry on the page that previews a redrive. Returns undefined for any other plan, if the
 * user has chosen a target (which a retry would ignore), or if none of the dead letters is a job.
 */
export function retryOffer(site: Site, trackedPlan: TrackedPlan): RetryOffer | undefined {
  const { plan, queue, where, retryOf, request, isTrial, hasOnlyJobs } = trackedPlan;
  // A retry's plan also has the action "redrive". Only `retryOf` distinguishes the two.
  const isRedrive = plan.action === "redrive" && retryOf === undefined;
  const hasTarget = request.form.some(([name, value]) =>
    ["to", "everyGroup"].includes(name) && value !== ""
  );
  // `planRedrive` adds a note that advises a retry if it finds at least one job.
  if (!isRedrive || hasTarget || !plan.notes.some(isRetryAdvice)) return undefined;
  const href = retryUrl(site, { queue, where }, isTrial ? HAS_FIELDS : {});
  const buttonClass = hasOnlyJobs ? "button primary" : "button";
  const button = html`
    <button class="${buttonClass}" name="trial" value="${`${isTrial}`}">Retry as jobs</button>
  `;
  const advice = `${retryAdvice(trackedPlan)}. Unlike a retry, a redrive runs a job again ` +
    "even if the job has since succeeded.";
  if (!hasOnlyJobs) {
    return {
      notice:
        html`<form class="notice" method="post" action="${href}"><span>${advice}</span>${button}</form>`,
    };
  }
  return {
    notice: html`<p class="notice">${advice}</p>`,
    mainButton: html`<form method="post" action="${href}">${button}</form>`,
  };
}

function retryAdvice({ plan, hasOnlyJobs }: TrackedPlan): string {
  if (hasOnlyJobs) {
    return plan.count === 1
      ? "This dead letter is a job, so retry it instead of redriving it"
      : "These dead letters are jobs, so retry them instead of redriving them";
  }
  return "Some of these dead letters are jobs. Retry those jobs instead of redriving them";
}

/** Returns the URL of what a retry covers: the job, or the list of failed jobs. */
export function retriedJobsUrl(site: Site, { id, urn }: RetryScope): string {
  return site.link("jobs", id === undefined ? { state: "failed", urn } : { id });
}

/** Returns the breadcrumbs of a retry's pages. */
export function retryParents(site: Site, scope: RetryScope): [string, string][] {
  const url = retriedJobsUrl(site, scope);
  if (scope.id === undefined) return [["Failed jobs", url]];
  return [["Jobs", site.link("jobs")], [scope.id, url]];
}

function retryUrl(site: Site, { id, ...selection }: RetryScope, extra: Query = {}): string {
  return site.link("retry", id === undefined ? { all: true, ...selection, ...extra } : { id });
}

function renderRetryButton(site: Site, scope: RetryScope, label: string): Html | undefined {
  if (site.options.write !== true) return undefined;
  const href = retryUrl(site, scope);
  // If browsing has side effects, link to `retryConsentPage`. Otherwise post directly.
  if (site.receiveWarning !== undefined) {
    return html`<a class="button primary" href="${href}">${label}</a>`;
  }
  return html`
    <form method="post" action="${href}"><button class="button primary">${label}</button></form>
  `;
}

/** Renders the side effects of browsing the dead letters, and a button to accept them. */
export function retryConsentPage(site: Site, scope: RetryScope, sideEffects: string): Html {
  const title = scope.id === undefined ? "Retry the failed jobs" : "Retry this job";
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    ${browseConsentPrompt(retryUrl(site, scope), sideEffects, "Browse and plan the retry")}
  `;
  return layout(site, { title, parents: retryParents(site, scope) }, content);
}
