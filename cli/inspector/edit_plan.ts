/**
 * Plans the edit that an operator has typed into the editor, and describes it for the plan's page.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import {
  type EditOptions,
  type Plan,
  planEdit,
  type PlanRedriveOptions,
} from "@bq/core/operations";
import { html } from "hono/html";
import { clearTextWarnings } from "../files/clear_text.ts";
import { parseEdit } from "./changes.ts";
import type { Site } from "./site.ts";
import { displayText, type Html } from "./views/format.ts";

/** Plans an edit, and warns if it overwrites a ciphertext that the editor did not mask. */
export async function planMaskedEdit(
  site: Site,
  queue: string,
  { text, whole }: { readonly text: string; readonly whole: boolean },
  options: PlanRedriveOptions,
): Promise<{ readonly plan: Plan; readonly change: Html }> {
  const applyEdit = parseEdit(text, whole);
  const warnings = new Set<string>();
  const change: EditOptions["change"] = async (original, message) => {
    const edited = await applyEdit(original, message);
    const stages = { original, decrypted: original, edited, stored: edited };
    for (const warning of clearTextWarnings(stages)) warnings.add(warning);
    return edited;
  };
  const check = (urn: string, data: JsonObject): unknown => site.options.check?.(urn, data);
  const plan = await planEdit(site.bq, queue, { ...options, change, check });
  return {
    plan: { ...plan, warnings: [...plan.warnings, ...warnings] },
    change: html`<pre>${displayText(text.replaceAll("\r\n", "\n"), 2_000)}</pre>`,
  };
}
