/**
 * The plug-in that encrypts marked members on the way out and decrypts them on the way in.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import type { JsonObject } from "../core/envelope.ts";
import type { Plugin } from "../runtime/plugin.ts";
import type { SchemaProvider } from "../schema/mod.ts";
import type { Cipher } from "./cipher.ts";
import { type ForeignMark, foreignMarks, isRecord, type MarkedSchema } from "./marks.ts";
import { protect, unprotect } from "./protect.ts";

/** Options of {@linkcode gdpr}. */
export interface GdprOptions {
  /** Knows the schema of each URN; its marks say what is encrypted. */
  readonly schemas: SchemaProvider;
  /** Encrypts and decrypts. */
  readonly cipher: Cipher;
  /**
   * Hears of marks that encrypt nothing (on the root of a schema), and of those that the other SDKs leave in clear or
   * cannot decrypt. Called once a mark.
   *
   * @default {console.warn}
   */
  readonly onWarning?: (message: string) => void;
}

/**
 * Encrypts the members that the URN's schema marks with `x-gdpr-sensitive` after every schema has seen them
 * in clear, and decrypts them before a schema and the handler see them. A retry or a dead letter
 * carries the bytes that came: ciphertext stays ciphertext. A message that cannot be decrypted takes the
 * failure route. Use it last: the other plug-ins then see ciphertext in `handle`, and clear text in
 * `publish`. Contract: C264, C269.
 *
 * @param options Schemas and cipher.
 * @returns The plug-in.
 * @throws {BabelQueueError} `invalid_option` when one of them is missing.
 *
 * @example Encrypt what is personal
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
 * import { mapProvider } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const schemas = mapProvider({
 *   "urn:babel:users:created": { properties: { email: { "x-gdpr-sensitive": "contact" } } },
 * });
 * const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));
 * const bq = new BabelQueue(memory(), { deadLetter: true });
 * bq.use(gdpr({ schemas, cipher }));
 *
 * const seen: unknown[] = [];
 * bq.handle("urn:babel:users:created", (user, ctx) => {
 *   seen.push(user, ctx.envelope.data.email !== "ada@example.com");
 * });
 * await bq.publish("urn:babel:users:created", { id: 7, email: "ada@example.com" });
 * await bq.consume();
 * await bq.close();
 * assert.deepEqual(seen, [{ id: 7, email: "ada@example.com" }, true]);
 * ```
 */
export function gdpr(options: GdprOptions): Plugin {
  const { schemas, cipher, onWarning = console.warn } = options ?? {};
  if (typeof schemas?.schemaFor !== "function" || typeof cipher?.encrypt !== "function") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot make the gdpr plug-in: it needs 'schemas' with schemaFor() and 'cipher' with encrypt() and decrypt()",
    );
  }
  const warned = new Set<string>();
  const schemaFor = async (urn: string): Promise<MarkedSchema | undefined> => {
    const schema = await schemas.schemaFor(urn);
    if (schema !== undefined && !warned.has(urn)) {
      warned.add(urn);
      for (const mark of foreignMarks(schema)) onWarning(warningOf(urn, mark));
    }
    return schema;
  };
  return {
    name: "gdpr",
    async publish(message, next) {
      const schema = await schemaFor(message.urn);
      if (schema === undefined) return await next();
      const data = structuredClone(message.data) as JsonObject;
      await protect(data, schema, cipher);
      return await next({ data });
    },
    async handle(ctx, next) {
      const schema = await schemaFor(ctx.urn);
      if (schema === undefined || !isRecord(ctx.data)) return await next();
      // The envelope's own data stays as it came.
      const data = structuredClone(ctx.data);
      await unprotect(data, schema, cipher);
      await next(data);
    },
  };
}

/** Contract: C266–C268. */
function warningOf(urn: string, { path, kind }: ForeignMark): string {
  switch (kind) {
    case "root":
      return `The schema of '${urn}' marks its root, which encrypts nothing: mark the members instead`;
    case "clear":
      return `The schema of '${urn}' marks '${path}', which is encrypted here and stays in clear in other SDKs: ` +
        "they reach no lists in lists and no names with '.' or '[]'";
    case "below":
      return `The schema of '${urn}' marks '${path}' below a marked member, which other SDKs cannot decrypt: ` +
        "remove one of the two marks";
  }
}
