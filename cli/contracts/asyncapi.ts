/**
 * Generates the document for `bq contracts asyncapi`: AsyncAPI 3.0.0, with one channel for each URN
 * (message type). Contract: C295.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";
import { relocateSchema } from "./references.ts";

/** The `info` object of the AsyncAPI document, from `--title` and `--doc-version`. */
export interface DocumentInfo {
  readonly title: string;
  readonly version: string;
}

/** Builds a channel and a message for each URN. A payload is the envelope's `data` field. */
export function toAsyncApi(schemas: ReadonlyMap<string, JsonSchema>, info: DocumentInfo): object {
  const usedIds = new Set<string>();
  const entries = [...schemas].map(([urn, schema]) => {
    // Different URNs can map to the same id, so append underscores until the id is unique.
    let id = urn.replace(/\W/g, "_");
    while (usedIds.has(id)) id += "_";
    usedIds.add(id);
    return { id, urn, schema };
  });
  const toObjectById = (toValue: (entry: typeof entries[number]) => unknown): object =>
    Object.fromEntries(entries.map((entry) => [entry.id, toValue(entry)]));
  return {
    asyncapi: "3.0.0",
    info: { ...info, description: "Each payload is the field `data` of a BabelQueue envelope." },
    defaultContentType: "application/json",
    channels: toObjectById(({ id, urn }) => ({
      address: urn,
      messages: { [id]: { $ref: `#/components/messages/${id}` } },
    })),
    components: {
      messages: toObjectById(({ id, urn }) => ({
        name: urn,
        payload: { $ref: `#/components/schemas/${id}` },
      })),
      // AsyncAPI tools support neither `$id` nor anchors. `relocateSchema` removes them, and rewrites each
      // `$ref` within the schema as a pointer from the root of this document.
      schemas: toObjectById(({ id, schema }) =>
        relocateSchema(`#/components/schemas/${id}`, schema)
      ),
    },
  };
}
