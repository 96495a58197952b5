/**
 * Warns when `bq publish` is about to send personal data unencrypted, because a schema marks a
 * field for encryption but the config has no cipher.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { type Cipher, protect, sensitivePaths } from "@bq/core/gdpr";
import { definitionProvider, type JsonSchema } from "@bq/core/schema";
import type { Session } from "./session.ts";

/** Warns if `data` has a marked field. Call it only if the config cannot encrypt. */
export async function warnOfMissingKey(
  session: Session,
  urn: string,
  data: JsonObject,
): Promise<void> {
  const { definitions = [], schemas } = await session.config();
  const urnDefinitions = definitions.filter((definition) => definition.urn === urn);
  // Without encryption, publishing needs no JSON Schema, so a failed lookup must not stop it.
  const lookups = await Promise.allSettled(
    [() => schemas, () => definitionProvider(urnDefinitions)].map(async (getProvider) =>
      await hasMarkedValue(data, await getProvider()?.schemaFor(urn) ?? {})
    ),
  );
  if (!lookups.some((lookup) => lookup.status === "fulfilled" && lookup.value)) return;
  session.out.problem(
    "warning",
    `the marked fields of '${urn}' are not encrypted, because the config has no key. ` +
      "Add 'cipher' to it. If the workers do not decrypt yet, first follow " +
      "docs/guides/gdpr.md#turn-encryption-on-while-messages-are-queued",
  );
}

async function hasMarkedValue(data: JsonObject, schema: JsonSchema): Promise<boolean> {
  if (sensitivePaths(schema).length === 0) return false;
  const refuse = (): never => {
    throw new Error("there is no key");
  };
  // `protect` calls the cipher only for marked fields that are present in the data. With a cipher
  // that always throws, a rejection therefore signals such a field.
  const cipher: Cipher = { encrypt: refuse, decrypt: refuse };
  return await protect(structuredClone(data), schema, cipher).then(() => false, () => true);
}
