/**
 * The button that retries a failed job, and the question before it where browsing receives.
 *
 * @module
 */

import type { JobDetails } from "@bq/core/operations";
import { html } from "hono/html";
import type { Site } from "../site.ts";
import type { Html } from "./format.ts";
import { askToLook, layout } from "./layout.ts";

/** The button that leads to the plan, if the job can be retried from here. */
export function retryButton(site: Site, { id, state }: JobDetails): Html | undefined {
  if (site.options.write !== true || state !== "failed") return undefined;
  const href = site.link("retry", { id });
  if (site.cost !== undefined) return html`<a class="button primary" href="${href}">Retry</a>`;
  return html`
    <form method="post" action="${href}"><button class="button primary">Retry</button></form>
  `;
}

/** The cost of finding the job's dead letter, and the button that accepts it. */
export function retryConsentPage(site: Site, { id }: JobDetails, cost: string): Html {
  const title = "Retry this job";
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    ${askToLook(site.link("retry", { id }), cost, "Browse and plan the retry")}
  `;
  const parents = [["Jobs", site.link("jobs")], [id, site.link("jobs", { id })]] as const;
  return layout(site, { title, parents }, content);
}
