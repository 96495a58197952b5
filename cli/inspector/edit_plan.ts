/**
 * Plans the edit that an operator has typed into the editor, and describes it for the plan's page.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import {
  type EditOptions,
  isContainer,
  planEdit,
  type PlanRedriveOptions,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { assertEditKeepsEncryption, looksEncrypted } from "../files/clear_text.ts";
import { isGdprPlugin, withDecrypted } from "../setup/encryption.ts";
import { withParsedNumbers } from "../text/exact_numbers.ts";
import { walk } from "../text/fields.ts";
import { parseEdit } from "./changes.ts";
import { Differences } from "./differences.ts";
import type { InspectorPlan } from "./plans.ts";
import type { Site } from "./site.ts";
import { differenceList } from "./views/edit.ts";
import type { Html } from "./views/format.ts";

/** Plans an edit. It is refused if it would store an encrypted field as clear text. */
export async function planMaskedEdit(
  site: Site,
  queue: string,
  { text, whole }: { readonly text: string; readonly whole: boolean },
  options: PlanRedriveOptions,
): Promise<{ readonly plan: InspectorPlan; readonly change: Html }> {
  const applyEdit = parseEdit(text, whole);
  const differences = new Differences();
  const clearFields = new Set<string>();
  // `change` runs again when the plan is applied.
  let isPlanning = true;
  const change: EditOptions["change"] = async (original, message) => {
    const { shown, edited, result } = applyEdit(original, message);
    const { knowsMarks } = await checkEdit(site, message.urn, original, withParsedNumbers(result));
    if (!isPlanning) return result;
    differences.add(shown, edited);
    if (!knowsMarks) newClearFields(original, result).forEach((field) => clearFields.add(field));
    return result;
  };
  const check = (urn: string, data: JsonObject): unknown => site.options.check?.(urn, data);
  const plan = await planEdit(site.bq, queue, { ...options, change, check });
  isPlanning = false;
  return { plan: { ...plan, clearFields: [...clearFields] }, change: differenceList(differences) };
}

/** Lists the fields that get their first value, in clear, in a message that has encrypted fields. */
function newClearFields(original: JsonObject, result: JsonObject): string[] {
  const valuesOf = (data: JsonObject) =>
    [...walk(data)].filter(([value]) => value !== null && !isContainer(value));
  const oldValues = valuesOf(original);
  if (!oldValues.some(([value]) => looksEncrypted(value))) return [];
  const oldFields = new Set(oldValues.map(([, { field }]) => field));
  return valuesOf(result)
    .filter(([value, { field }]) => !oldFields.has(field) && !looksEncrypted(value))
    .map(([, { path }]) => path);
}

/**
 * Applies the rules of the config of `bq serve`, or else those of the client's own plugins.
 * `knowsMarks` is true if a plugin has the cipher, and knows which fields of the URN to encrypt.
 */
async function checkEdit(
  { application, bq }: Site,
  urn: string,
  original: JsonObject,
  stored: JsonObject,
): Promise<{ readonly knowsMarks: boolean }> {
  const plugins = application?.plugins ?? bq.internals.plugins();
  const gdprPlugins = application?.gdprPlugins ?? bq.internals.plugins().filter(isGdprPlugin);
  let isDecrypted = false;
  return await withDecrypted(gdprPlugins, urn, stored, async ({ data: edited, encryptions }) => {
    isDecrypted = true;
    await application?.check(urn, edited);
    await assertEditKeepsEncryption(
      { original, decrypted: original, edited, stored },
      { urn, definition: application?.definitionOf(urn), plugins, encryptions },
    );
    return { knowsMarks: edited !== stored };
  }).catch((cause) => {
    if (isDecrypted) throw cause;
    const why = "each marked field must stay encrypted, and the inspector cannot encrypt";
    throw new Error(`${why} a new value. ${messageOf(cause)}`, { cause });
  });
}
