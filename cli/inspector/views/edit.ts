/**
 * The editor: the data of one dead letter, or a patch for many.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { html } from "hono/html";
import type { Site } from "../site.ts";
import { dataText, MAX_CODE } from "./code.ts";
import { type Html, shown } from "./format.ts";
import { layout } from "./layout.ts";

/** What the editor shows. */
export interface EditView {
  readonly queue: string;
  readonly where: string;
  readonly ref: string;
  /** True if the text is the whole data, false if it is a merge patch. */
  readonly whole: boolean;
  readonly text: string;
  readonly problem?: string;
}

/** Data as the editor offers it; null where it is too large, and takes a patch. */
export function editableText(data: JsonObject | null): string | null {
  const json = data && dataText(data, MAX_CODE, 2);
  return json === null || json.cut ? null : json.text;
}

/** The page. */
export function editPage(site: Site, { queue, where, ref, whole, text, problem }: EditView): Html {
  const place = { queue, dead: true };
  const name = site.nameOf(place);
  const list = site.link("messages", { ...place, where });
  const back = ref === "" ? list : site.link("message", { ...place, ref });
  const matching = where === "" ? "" : html`
    that match <code>${shown(where, 500)}</code>
  `;
  const which = ref === "" ? "All dead letters" : "One dead letter";
  const help = whole
    ? "Change what is wrong. Encrypted fields keep their value."
    : html`Enter the fields to set, such as <code>{"currency": "EUR"}</code>. <code>null</code> removes one; the others stay.`;
  const content = html`
    <div class="heading">
      <div>
        <h1>Edit and send again</h1>
        <p class="quiet">${which} in ${shown(name)}${matching}</p>
      </div>
    </div>
    ${problem && html`<p class="notice bad" role="alert">${shown(problem, 1_000)}</p>`}
    <form class="card editor" method="post" action="${site.link("plan", { queue, where, ref })}">
      <input type="hidden" name="action" value="edit">
      <input type="hidden" name="whole" value="${`${whole}`}">
      <label for="text">${whole ? "Data" : "Patch"}</label>
      <p class="quiet" id="help">${help}</p>
      <textarea id="text" name="text" rows="${whole ? 18 : 8}" aria-describedby="help"
        autocapitalize="off" spellcheck="false" required>${text}</textarea>
      ${site.receiveWarning && html`<p class="quiet">${site.receiveWarning}</p>`}
      <div class="actions"><button class="button primary">Show the plan</button><a class="button" href="${back}">Cancel</a></div>
    </form>
  `;
  return layout(site, { title: "Edit", parents: [[name, list]] }, content);
}
