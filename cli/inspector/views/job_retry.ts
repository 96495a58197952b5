/**
 * The buttons that retry failed jobs, and the question before the plan where browsing receives.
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

/** The button that leads to the plan, if the job can be retried from here. */
export function retryButton(site: Site, { id, state }: JobDetails): Html | undefined {
  return state === "failed" ? button(site, { id }, "Retry") : undefined;
}

/** The button that plans a retry of every page of the list of failed jobs. */
export function retryAllButton(site: Site, urn: string | undefined): Html | undefined {
  return button(site, { urn }, "Retry all");
}

/** Links to the causes on each queue of these jobs, where a filter chooses among them. */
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
  /** Set if all dead letters are jobs: the form whose button becomes the page's main button. */
  readonly mainButton?: Html;
}

/** Offers a retry in place of a redrive, unless the user has chosen a target, which a retry would ignore. */
export function retryOffer(site: Site, tracked: TrackedPlan): RetryOffer | undefined {
  const { plan, queue, where, retryOf, request, isTrial, hasOnlyJobs } = tracked;
  const isRedrive = plan.action === "redrive" && retryOf === undefined;
  const hasTarget = request.form.some(([name, value]) =>
    ["to", "everyGroup"].includes(name) && value !== ""
  );
  if (!isRedrive || hasTarget || !hasCompanion(site.bq)) return undefined;
  const href = retryLink(site, { queue, where });
  const style = hasOnlyJobs ? "button primary" : "button";
  const submit = html`
    <button class="${style}" name="trial" value="${`${isTrial}`}">Retry as jobs</button>
  `;
  const advice = `${adviceOf(tracked)}: a redrive also repeats a job that has succeeded since.`;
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

function adviceOf({ plan, hasOnlyJobs }: TrackedPlan): string {
  if (hasOnlyJobs) {
    return plan.count === 1 ? "This is a job, so retry it" : "These are jobs, so retry them";
  }
  return plan.notes.some(isRetryAdvice)
    ? "Some of these are jobs. Retry those"
    : "If these are jobs, retry them";
}

/** The page from which a retry was started. */
export function retryOrigin(site: Site, { id, urn }: RetryScope): { name: string; href: string } {
  if (id !== undefined) return { name: id, href: site.link("jobs", { id }) };
  return { name: "Failed jobs", href: site.link("jobs", { state: "failed", urn }) };
}

function retryLink(site: Site, { id, ...selection }: RetryScope): string {
  return site.link("retry", id === undefined ? { all: true, ...selection } : { id });
}

function button(site: Site, scope: RetryScope, label: string): Html | undefined {
  if (site.options.write !== true) return undefined;
  const href = retryLink(site, scope);
  if (site.receiveWarning !== undefined) {
    return html`<a class="button primary" href="${href}">${label}</a>`;
  }
  return html`
    <form method="post" action="${href}"><button class="button primary">${label}</button></form>
  `;
}

/** The cost of finding the dead letters, and the button that accepts it. */
export function retryConsentPage(site: Site, scope: RetryScope, cost: string): Html {
  const title = scope.id === undefined ? "Retry the failed jobs" : "Retry this job";
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    ${askToLook(retryLink(site, scope), cost, "Browse and plan the retry")}
  `;
  const { name, href } = retryOrigin(site, scope);
  const parents = [["Jobs", site.link("jobs")], [name, href]] as const;
  return layout(site, { title, parents }, content);
}
