/**
 * An error as lists and plans show it: without secrets and stack frames, and with its causes below it.
 *
 * @module
 */

import { html } from "hono/html";
import { withoutFrames } from "../../text/frames.ts";
import { errorText, type Html } from "./format.ts";

const CAUSE = /\r?\n(?: {4})?Caused by: /;
const MAX_CAUSES = 10;

/** The styles clamp each text to three lines, so that the browser can still find and copy the rest. */
export function failure(message: string, causes: readonly string[]): Html {
  const texts = [message, ...causes.slice(0, MAX_CAUSES).map((cause) => `Caused by: ${cause}`)];
  return html`${
    texts.map((text) => html`<p class="failure clamp">${errorText({ message: text }, 2_000)}</p>`)
  }`;
}

/** Shows the error of a dead letter, which is one text with its frames and causes. */
export function storedFailure(error: string): Html {
  const [message = "", ...causes] = withoutFrames(error.slice(0, 32_000)).split(CAUSE);
  return failure(message, causes);
}
