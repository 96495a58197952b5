/**
 * The buttons that retry failed jobs, and the question before the plan where browsing receives.
 *
 * @module
 */

import type { JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import type { RetryScope } from "../jobs.ts";
import type { Site } from "../site.ts";
import type { Html } from "./format.ts";
import { askToLook, layout } from "./layout.ts";

/** The button that leads to the plan, if the job can be retried from here. */
export function retryButton(site: Site, { id, state }: JobDetails): Html | undefined {
  return state === "failed" ? button(site, { id }, "Retry") : undefined;
}

/** The button that plans a retry of every page of the list of failed jobs. */
export function retryAllButton(site: Site, urn: string | undefined): Html | undefined {
  return button(site, { urn }, "Retry all");
}

/** The page from which a retry was started. */
export function retryOrigin(site: Site, { id, urn }: RetryScope): { name: string; href: string } {
  if (id !== undefined) return { name: id, href: site.link("jobs", { id }) };
  return { name: "Failed jobs", href: site.link("jobs", { state: "failed", urn }) };
}

function retryLink(site: Site, { id, urn }: RetryScope): string {
  return site.link("retry", id === undefined ? { all: true, urn } : { id });
}

function button(site: Site, scope: RetryScope, label: string): Html | undefined {
  if (site.options.write !== true) return undefined;
  const href = retryLink(site, scope);
  if (site.cost !== undefined) return html`<a class="button primary" href="${href}">${label}</a>`;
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
