/**
 * Plans the edit that an operator has typed into the editor, and describes it for the plan's page.
 *
 * @module
 */

import type { BabelQueue, JsonObject } from "@bq/core";
import {
  type EditOptions,
  type Plan,
  planEdit,
  type PlanRedriveOptions,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { assertNoClearText } from "../files/clear_text.ts";
import { Application } from "../setup/application.ts";
import { cipherOf } from "../setup/encrypted_numbers.ts";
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
  const check = async (urn: string, data: JsonObject): Promise<unknown> => {
    await assertMarkedFieldsEncrypted(site.bq, urn, data);
    return await site.options.check?.(urn, data);
  };
  const plan = await planEdit(site.bq, queue, { ...options, change, check });
  isPlanning = false;
  return { plan, change: differenceList(differences) };
}

/** Throws if one of the client's own `gdpr` plugins marks a field that is not encrypted. */
async function assertMarkedFieldsEncrypted(
  bq: BabelQueue,
  urn: string,
  data: JsonObject,
): Promise<void> {
  for (const plugin of bq.internals.plugins()) {
    if (cipherOf(plugin) === undefined || plugin.active?.() === false) continue;
    try {
      await new Application([plugin], []).checkStored(urn, data);
    } catch (cause) {
      const why = "each marked field must stay encrypted, and the inspector cannot encrypt";
      throw new Error(`${why} a new value. ${messageOf(cause)}`, { cause });
    }
  }
}
