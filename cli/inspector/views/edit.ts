/**
 * Renders the dead-letter editor. The user either edits one message's whole data, or writes a JSON
 * merge patch for the selected messages. Submitting the form creates a plan, which only previews
 * the change, as `differenceList` renders it.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { html } from "hono/html";
import { maskForEditor } from "../changes.ts";
import type { Difference, Differences } from "../differences.ts";
import { cancelLink } from "../navigation.ts";
import type { Site } from "../site.ts";
import { formatData, MAX_CODE_CHARS } from "./code.ts";
import { countWithNoun, displayText, formatCount, type Html } from "./format.ts";
import { browseReminder, layout } from "./layout.ts";

/** What the editor shows: which dead letters are being edited, and the text to edit. */
export interface EditView {
  /** The work queue whose dead letters are edited. */
  readonly queue: string;
  /** The filter that selects the dead letters, or "" for all. */
  readonly where: string;
  /** Identifies a single dead letter. If it is "", `where` applies instead. */
  readonly ref: string;
  /** True if `text` replaces the message's whole data, false if it is a merge patch. */
  readonly whole: boolean;
  readonly text: string;
  /** Why the previous submission was rejected. */
  readonly problem?: string;
}

/** Formats data for the editor. Returns null if there is none, or too much to edit whole. */
export function editableText(data: JsonObject | null): string | null {
  // Check the size first, because masking copies all of the data.
  if (data === null || formatData(data, MAX_CODE_CHARS, 2).cut) return null;
  const json = formatData(maskForEditor(data).shown, MAX_CODE_CHARS, 2);
  return json.cut ? null : json.text;
}

/** Renders the editor. Its form posts to `/plan`, which shows it again if the text is rejected. */
export function editPage(site: Site, { queue, where, ref, whole, text, problem }: EditView): Html {
  const deadLetters = { queue, dead: true };
  const deadLetterQueue = site.nameOf(deadLetters);
  const listUrl = site.link("messages", { ...deadLetters, where });
  const cancel = ref === ""
    ? cancelLink(listUrl)
    : html`<a class="button" href="${site.link("message", { ...deadLetters, ref })}">Cancel</a>`;
  const filterClause = where === "" ? "" : html`
    that match <code>${displayText(where, 500)}</code>
  `;
  const selectionLabel = ref === "" ? "All dead letters" : "One dead letter";
  const help = whole
    ? "Edit the message's data. Encrypted fields keep their values and cannot be edited. In a " +
      "list, keep each numbered placeholder with its item."
    : html`Enter the fields to set, such as <code>{"currency": "EUR"}</code>. Set a field to <code>null</code> to remove it. Fields that you omit are unchanged.`;
  const content = html`
    <div class="heading">
      <div>
        <h1>Edit and send again</h1>
        <p class="quiet">${selectionLabel} in ${displayText(deadLetterQueue)}${filterClause}</p>
      </div>
    </div>
    ${problem && html`<p class="notice bad" role="alert">${displayText(problem, 1_000)}</p>`}
    <form class="card editor" method="post" action="${site.link("plan", { queue, where, ref })}">
      <input type="hidden" name="action" value="edit">
      <input type="hidden" name="whole" value="${`${whole}`}">
      <label for="text">${whole ? "Data" : "Patch"}</label>
      <p class="quiet" id="help">${help}</p>
      <textarea id="text" name="text" rows="${whole ? 18 : 8}" aria-describedby="help"
        autocapitalize="off" spellcheck="false" required>${text}</textarea>
      ${site.receiveWarning &&
        html`<div class="quiet">${browseReminder(site.receiveWarning)}</div>`}
      <div class="actions"><button class="button primary">Show the plan</button>${cancel}</div>
    </form>
  `;
  return layout(site, { title: "Edit", parents: [[deadLetterQueue, listUrl]] }, content);
}

/** Renders what an edit changes, for its plan. */
export function differenceList(
  { list, messageCount, unchangedCount, omittedCount }: Differences,
): Html {
  const items = list.map((difference) => differenceItem(difference, messageCount > 1));
  const unchangedText = unchangedCount === messageCount
    ? "This edit changes no field, so the data is sent unchanged."
    : `${formatCount(unchangedCount)} of ${formatCount(messageCount)} messages ` +
      `${unchangedCount === 1 ? "is" : "are"} sent unchanged.`;
  return html`
    ${items.length > 0 && html`<ul class="differences">${items}</ul>`}
    ${omittedCount > 0 && html`<p>And ${countWithNoun(omittedCount, "more change")}.</p>`}
    ${unchangedCount > 0 && html`<p><strong>${unchangedText}</strong></p>`}
  `;
}

function differenceItem(
  { path, kind, before, after, count, varies }: Difference,
  showsCount: boolean,
): Html {
  const value = (text: string): Html => html`<code>${displayText(text, 1_000)}</code>`;
  const countText = `in ${countWithNoun(count, "message")}${varies ? ", whose values differ" : ""}`;
  return html`
    <li>
      <span class="chip ${kind !== "changed" && "warn"}">${kind}</span>
      <strong>${value(path)}</strong>
      ${before && html`<del>${value(before)}</del>`}
      ${kind === "changed" && "→"}
      ${after && html`<ins>${value(after)}</ins>`}
      ${showsCount && html`<span class="quiet">${countText}</span>`}
    </li>
  `;
}
