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
import { assertNoClearText } from "../files/clear_text.ts";
import { parseEdit } from "./changes.ts";
import { Differences } from "./differences.ts";
import type { Site } from "./site.ts";
import { differenceList } from "./views/edit.ts";
import type { Html } from "./views/format.ts";

/** Plans an edit. It is refused if it would store an encrypted field as clear text. */
export async function planMaskedEdit(
  site: Site,
  queue: string,
  { text, whole }: { readonly text: string; readonly whole: boolean },
  options: PlanRedriveOptions,
): Promise<{ readonly plan: Plan; readonly change: Html }> {
  const applyEdit = parseEdit(text, whole);
  const differences = new Differences();
  // `change` runs again when the plan is applied.
  let isPlanning = true;
  const change: EditOptions["change"] = (original, message) => {
    const { shown, edited, result } = applyEdit(original, message);
    // The editor does not mask a ciphertext that follows a key id, so it can be overwritten.
    assertNoClearText({ original, decrypted: original, edited: result, stored: result });
    if (isPlanning) differences.add(shown, edited);
    return result;
  };
  const check = (urn: string, data: JsonObject): unknown => site.options.check?.(urn, data);
  const plan = await planEdit(site.bq, queue, { ...options, change, check });
  isPlanning = false;
  return { plan, change: differenceList(differences) };
}
