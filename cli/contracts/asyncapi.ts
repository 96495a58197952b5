/**
 * Describes messages as an AsyncAPI 3 document. Contract: C295.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";
import { movedTo } from "./references.ts";

/** The `info` of the document. */
export interface DocumentInfo {
  readonly title: string;
  readonly version: string;
}

/** Makes the document: a channel and a message for each URN, whose payload is the schema of `data`. */
export function asyncApiOf(schemas: ReadonlyMap<string, JsonSchema>, info: DocumentInfo): object {
  const ids = new Set<string>();
  const entries = [...schemas].map(([urn, schema]) => {
    let id = urn.replace(/\W/g, "_");
    while (ids.has(id)) id += "_";
    ids.add(id);
    return { id, urn, schema };
  });
  const byId = (value: (entry: typeof entries[number]) => unknown): object =>
    Object.fromEntries(entries.map((entry) => [entry.id, value(entry)]));
  return {
    asyncapi: "3.0.0",
    info: { ...info, description: "Each payload is the field `data` of a BabelQueue envelope." },
    defaultContentType: "application/json",
    channels: byId(({ id, urn }) => ({
      address: urn,
      messages: { [id]: { $ref: `#/components/messages/${id}` } },
    })),
    components: {
      messages: byId(({ id, urn }) => ({
        name: urn,
        payload: { $ref: `#/components/schemas/${id}` },
      })),
      // AsyncAPI's tools know neither `$id` nor anchors.
      schemas: byId(({ id, schema }) => movedTo(`#/components/schemas/${id}`, schema)),
    },
  };
}
