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

import { hasCompanion, type JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import { isRetryAdvice } from "../job_selection.ts";
import type { RetryScope, TrackedPlan } from "../plans.ts";
import type { Site } from "../site.ts";
import { type Html, shown } from "./format.ts";
import { askToLook, layout } from "./layout.ts";

/** Renders a job's Retry button, if the job has failed and the inspector may write. */
export function retryButton(site: Site, { id, state }: JobDetails): Html | undefined {
  return state === "failed" ? planRetryButton(site, { id }, "Retry") : undefined;
}

/** Renders the button that plans a retry of all failed jobs in the list, on all of its pages. */
export function retryAllButton(site: Site, urn: string | undefined): Html | undefined {
  return planRetryButton(site, { urn }, "Retry all");
}

/** Links to the Causes tab of each of these jobs' queues, where a filter can select a subset. */
export function causeLinks(
  site: Site,
  jobs: readonly JobDetails[],
  urn: string | undefined,
): Html | undefined {
  const where = urn && `urn:${JSON.stringify(urn)}`;
  const links = [...new Set(jobs.flatMap(({ queue }) => queue ?? []))].map((queue) =>
    html`<a href="${site.link("causes", { queue, where })}">Causes in ${shown(queue)}</a>`
  );
  if (links.length === 0) return undefined;
  const text = site.options.write === true
    ? "To retry one cause or tenant, filter the causes, as with error~ECONNREFUSED or data.shop:7. Then press 'Redrive matches' and 'Retry as jobs'."
    : "See why they have failed.";
  return html`<p class="notice"><span>${text}</span>${links}</p>`;
}

/** A retry as the alternative to a redrive, on the page of the redrive's plan. */
export interface RetryOffer {
  /** Explains the difference. Contains the retry button, unless `mainButton` is set. */
  readonly notice: Html;
  /**
   * The form whose button becomes the page's main button. Set if all the dead letters that were
   * looked up are jobs.
   */
  readonly mainButton?: Html;
}

/**
 * Offers a retry on the page of a redrive's plan. Returns undefined if the user has chosen a
 * target, which a retry would ignore, or if there is no companion (the database of job records).
 */
export function retryOffer(site: Site, tracked: TrackedPlan): RetryOffer | undefined {
  const { plan, queue, where, retryOf, request, isTrial, hasOnlyJobs } = tracked;
  const isRedrive = plan.action === "redrive" && retryOf === undefined;
  const hasTarget = request.form.some(([name, value]) =>
    ["to", "everyGroup"].includes(name) && value !== ""
  );
  if (!isRedrive || hasTarget || !hasCompanion(site.bq)) return undefined;
  const href = retryUrl(site, { queue, where });
  const style = hasOnlyJobs ? "button primary" : "button";
  const submit = html`
    <button class="${style}" name="trial" value="${`${isTrial}`}">Retry as jobs</button>
  `;
  const advice = `${retryAdvice(tracked)}: a redrive also repeats a job that has succeeded since.`;
  if (!hasOnlyJobs) {
    return {
      notice:
        html`<form class="notice" method="post" action="${href}"><span>${advice}</span>${submit}</form>`,
    };
  }
  return {
    notice: html`<p class="notice">${advice}</p>`,
    mainButton: html`<form method="post" action="${href}">${submit}</form>`,
  };
}

function retryAdvice({ plan, hasOnlyJobs }: TrackedPlan): string {
  if (hasOnlyJobs) {
    return plan.count === 1 ? "This is a job, so retry it" : "These are jobs, so retry them";
  }
  // A plan has a note that advises a retry if it has found at least one job.
  return plan.notes.some(isRetryAdvice)
    ? "Some of these are jobs. Retry those"
    : "If these are jobs, retry them";
}

/** Returns the name and URL of the page that a retry leads back to. */
export function retryOrigin(site: Site, { id, urn }: RetryScope): { name: string; href: string } {
  if (id !== undefined) return { name: id, href: site.link("jobs", { id }) };
  return { name: "Failed jobs", href: site.link("jobs", { state: "failed", urn }) };
}

function retryUrl(site: Site, { id, ...selection }: RetryScope): string {
  return site.link("retry", id === undefined ? { all: true, ...selection } : { id });
}

function planRetryButton(site: Site, scope: RetryScope, label: string): Html | undefined {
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

/** Renders the side effects of browsing the dead letters (`cost`), and a button to accept them. */
export function retryConsentPage(site: Site, scope: RetryScope, cost: string): Html {
  const title = scope.id === undefined ? "Retry the failed jobs" : "Retry this job";
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    ${askToLook(retryUrl(site, scope), cost, "Browse and plan the retry")}
  `;
  const { name, href } = retryOrigin(site, scope);
  const parents = [["Jobs", site.link("jobs")], [name, href]] as const;
  return layout(site, { title, parents }, content);
}
