/**
 * Renders a message's error for the inspector's lists, plans and job pages: without secrets or
 * stack frames, and with its causes below it.
 *
 * @module
 */

import { withoutFrames } from "@bq/core/operations";
import { html } from "hono/html";
import { errorText, type Html } from "./format.ts";

const CAUSE_SEPARATOR = /\r?\n(?: {4})?Caused by: /;
const MAX_CAUSES = 10;

/**
 * Renders an error and its causes, one paragraph each. In lists, the `clamp` class limits each
 * paragraph to three lines. CSS does this so that the browser can still find and copy the rest.
 */
export function failure(message: string, causes: readonly string[]): Html {
  const texts = [message, ...causes.slice(0, MAX_CAUSES).map((cause) => `Caused by: ${cause}`)];
  return html`${
    texts.map((text) => html`<p class="failure clamp">${errorText({ message: text }, 2_000)}</p>`)
  }`;
}

/** Renders a dead letter's error, which stores the message, stack and causes in one string. */
export function storedFailure(error: string): Html {
  const [message = "", ...causes] = withoutFrames(error.slice(0, 32_000)).split(CAUSE_SEPARATOR);
  return failure(message, causes);
}
