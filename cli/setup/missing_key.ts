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

/** Warns if `data` has a field marked for encryption. Call only if the config cannot encrypt. */
export async function warnOfMissingKey(
  session: Session,
  urn: string,
  data: JsonObject,
): Promise<void> {
  const { definitions = [], schemas } = await session.config();
  const urnDefinitions = definitions.filter((definition) => definition.urn === urn);
  // Either the config's schemas or its definitions may mark a field. Failed lookups are ignored,
  // because they only serve this warning and must not stop the publish.
  const lookups = await Promise.allSettled(
    [() => schemas, () => definitionProvider(urnDefinitions)].map(async (getProvider) =>
      await hasMarkedValue(data, await getProvider()?.schemaFor(urn) ?? {})
    ),
  );
  if (!lookups.some((lookup) => lookup.status === "fulfilled" && lookup.value)) return;
  session.out.problem(
    "warning",
    `'${urn}' has fields marked for encryption, but they are not encrypted because the config ` +
      "has no key. First make sure that the workers can decrypt these fields, then add 'cipher' " +
      "to the config. See docs/guides/gdpr.md#turn-encryption-on-while-messages-are-queued",
  );
}

async function hasMarkedValue(data: JsonObject, schema: JsonSchema): Promise<boolean> {
  if (sensitivePaths(schema).length === 0) return false;
  const throwNoKey = (): never => {
    throw new Error("there is no key");
  };
  // `protect` calls the cipher only for marked fields that are present in the data. With a cipher
  // that always throws, a rejection therefore signals such a field.
  const throwingCipher: Cipher = { encrypt: throwNoKey, decrypt: throwNoKey };
  return await protect(structuredClone(data), schema, throwingCipher).then(() => false, () => true);
}
