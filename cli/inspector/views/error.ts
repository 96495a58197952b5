/**
 * Renders the inspector's errors, such as an unreachable broker, a refused request or an invalid
 * filter.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core";
import type { FilterError } from "@bq/core/operations";
import { html } from "hono/html";
import { HTTPException } from "hono/http-exception";
import type { ContentfulStatusCode } from "hono/utils/http-status";
import { COMPANION_DOWN } from "../../text/search_words.ts";
import { backLink } from "../navigation.ts";
import { InterruptedChange, isCompanionOutage, isOutboxOutage } from "../outage.ts";
import { isOutage, type Site } from "../site.ts";
import { displayText, errorText, type Html } from "./format.ts";
import { emptyState, layout } from "./layout.ts";

const TITLES_BY_STATUS: Readonly<Record<number, string>> = {
  403: "Not allowed",
  404: "Not found",
  410: "No longer available",
  503: "The broker cannot be reached",
};

/** Returns an error's HTTP status: 503 for an outage, 400 for a bad request, or 500 if unknown. */
export function statusOf(error: Error): ContentfulStatusCode {
  if (error instanceof HTTPException) return error.status;
  if (isOutage(error)) return 503;
  const isLibraryError = error instanceof BabelQueueError;
  return isLibraryError && ["invalid_option", "unsupported"].includes(error.code) ? 400 : 500;
}

function titleOf(error: Error): string {
  if (error instanceof InterruptedChange) return error.outcome;
  // The companion and the outbox are databases. Their outages must not be blamed on the broker.
  if (isOutboxOutage(error)) return "The outbox cannot be read";
  if (isCompanionOutage(error)) return COMPANION_DOWN;
  return TITLES_BY_STATUS[statusOf(error)] ?? "The request failed";
}

/** Renders an error page. During an outage, the page of a GET polls until the service is back. */
export function errorPage(site: Site, error: Error, method: string): Html {
  const status = statusOf(error);
  const title = titleOf(error);
  const shouldRetry = status === 503 && method !== "POST";
  const button = shouldRetry
    ? html`<a class="button primary" href="">Try again</a>`
    : backLink("back", site.link(""), "Back to the queues");
  // When a live update fails, the browser script finds the explanation by the id `cause`.
  const explanation = html`<span id="cause">${errorText(error, 2_000)}</span>`;
  const content = html`
    <h1 class="unseen">Error ${status}</h1>
    ${emptyState("alert", title, explanation, button)}
  `;
  return layout(
    site,
    { title, ...(shouldRetry ? { live: { everyMs: 3_000, whole: true } } : {}) },
    content,
  );
}

/** Renders a filter's syntax error, with the offending part highlighted. */
export function filterProblem({ text, position, length, message }: FilterError): Html {
  const textBefore = displayText(text.slice(Math.max(0, position - 80), position));
  // If the error covers no text, highlight a space so that its position is still visible.
  const offendingText = displayText(text.slice(position, position + length)) || " ";
  const textAfter = displayText(text.slice(position + length), 80);
  return html`
    <section class="card problem" id="problem" role="alert">
      <p>${displayText(message.split("\n")[0]!, 500)}</p>
      <pre class="code">${textBefore}<mark>${offendingText}</mark>${textAfter}</pre>
    </section>
  `;
}
