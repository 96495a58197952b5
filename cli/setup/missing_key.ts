/**
 * Warns when a config marks personal data, but has no key to encrypt it.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { type Cipher, protect, sensitivePaths } from "@bq/core/gdpr";
import { definitionProvider, type JsonSchema } from "@bq/core/schema";
import type { Session } from "./session.ts";

/** Warns if data that is published without a key has a marked field. */
export async function warnOfMissingKey(
  session: Session,
  urn: string,
  data: JsonObject,
): Promise<void> {
  const { definitions = [], schemas } = await session.config();
  const ofUrn = definitions.filter((one) => one.urn === urn);
  // A publish without a key needs no JSON Schema, so a failure to get one must not stop it.
  const lookups = await Promise.allSettled(
    [() => schemas, () => definitionProvider(ofUrn)].map(async (provider) =>
      await hasMarkedValue(data, await provider()?.schemaFor(urn) ?? {})
    ),
  );
  if (!lookups.some((one) => one.status === "fulfilled" && one.value)) return;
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
  // `protect` calls the cipher only for a marked field that the data has.
  const cipher: Cipher = { encrypt: refuse, decrypt: refuse };
  return await protect(structuredClone(data), schema, cipher).then(() => false, () => true);
}
