/**
 * Renders the inspector's confirmation page for pausing or resuming one queue or all queues.
 *
 * @module
 */

import type { PausePlan } from "@bq/core/operations";
import { html } from "hono/html";
import { countedWorkers } from "../../text/words.ts";
import { HAS_FIELDS } from "../form.ts";
import { cancelLink } from "../navigation.ts";
import type { Query, Site } from "../site.ts";
import { displayText, type Html } from "./format.ts";
import { formatLocation, icon, layout, warningList } from "./layout.ts";

const VERB_AND_EFFECT = {
  pause: [
    "Pause",
    "Workers will not start new handlers until you resume. The pause stays in effect even if a " +
    "worker restarts. Handlers that are already running will finish.",
  ],
  resume: ["Resume", "Workers will start handling messages again."],
} as const;

/** Returns the query parameters that select a queue, or all queues if `queue` is null. */
export function targetQuery(queue: string | null): Query {
  return queue === null ? { all: true } : { queue };
}

/** Renders Pause or Resume, unless the inspector is read-only. A null `queue` means all queues. */
export function pauseLink(site: Site, queue: string | null, isPaused: boolean): Html | undefined {
  if (site.options.write !== true) return undefined;
  const href = site.link(isPaused ? "resume" : "pause", targetQuery(queue));
  const targetLabel = queue === null
    ? "all"
    : html`<span class="unseen">${displayText(queue)}</span>`;
  return isPaused
    ? html`<a class="button primary" href="${href}">${icon("play")}Resume ${targetLabel}</a>`
    : html`<a class="button" href="${href}">${icon("stop")}Pause ${targetLabel}</a>`;
}

/** Renders the effect of the pause or resume, the affected workers, and the confirm button. */
export function pausePage(site: Site, plan: PausePlan): Html {
  const { action, queue, location, workers, warnings } = plan;
  const [verb, effect] = VERB_AND_EFFECT[action];
  const title = `${verb} ${queue === null ? "all queues" : displayText(queue)}`;
  const reasonField = html`
    <label for="reason">Reason, for other operators (optional)</label>
    <input id="reason" name="reason" maxlength="200" autocomplete="off">
  `;
  const workerItems = workers.map((worker) =>
    html`<li>${displayText(worker.name)} on ${displayText(worker.queue)}</li>`
  );
  const formUrl = site.link(action, { ...targetQuery(queue), ...action === "pause" && HAS_FIELDS });
  const content = html`
    <div class="heading">
      <h1>${title}</h1>
    </div>
    ${warningList(site, warnings)}
    <form class="card editor" method="post" action="${formUrl}">
      <p>${effect} The change will reach ${countedWorkers(workers)} within a few seconds.</p>
      <p>On ${formatLocation(site, location)}</p>
      <ul class="quiet">${workerItems}</ul>
      ${action === "pause" && reasonField}
      <div class="actions">
        <button class="button primary">${verb} now</button>
        ${cancelLink(site.link("workers"))}
      </div>
    </form>
  `;
  return layout(site, { title, parents: [["Workers", site.link("workers")]] }, content);
}
