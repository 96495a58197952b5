/**
 * Describes messages as an AsyncAPI 3 document. Contract: C295.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";
import { mapSchemas } from "./schema_tree.ts";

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
    info: { ...info, description: "Each payload is the member `data` of a BabelQueue envelope." },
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
      schemas: byId(({ id, schema }) => movedTo(`#/components/schemas/${id}`, schema)),
    },
  };
}

/** In the document a reference starts at its root, and AsyncAPI's tools know neither `$id` nor anchors. */
function movedTo(place: string, root: JsonSchema): unknown {
  const pointers = new Map<string, string>();
  const resources: string[] = [""];
  mapSchemas(root, (schema, pointer) => {
    const { $id: id, $anchor: anchor } = schema;
    if (typeof id === "string") pointers.set(id.replace(/#$/, ""), pointer);
    if (typeof id === "string" && !id.startsWith("#")) resources.push(pointer);
    if (typeof anchor === "string") pointers.set(`#${anchor}`, pointer);
    return schema;
  });
  return mapSchemas(
    root,
    ({ $id: _id, $anchor: _anchor, $schema: _dialect, ...schema }, pointer) => {
      const { $ref: reference } = schema;
      if (typeof reference !== "string") return schema;
      const [, address = "", fragment = ""] = /^([^#]*)#?(.*)$/s.exec(reference)!;
      if (/^[^/]/.test(fragment) && pointers.has(`#${fragment}`)) {
        return { ...schema, $ref: place + pointers.get(`#${fragment}`) };
      }
      const start = address === ""
        ? resources.findLast((one) => `${pointer}/`.startsWith(`${one}/`))
        : pointers.get(address);
      return start === undefined ? schema : { ...schema, $ref: place + start + fragment };
    },
  );
}
