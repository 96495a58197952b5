/**
 * Resolves references (`$ref` and the like) within one JSON Schema, by pointer, `$id` or anchor.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { subschemasOf } from "./subschemas.ts";

/** The nearest enclosing schema with an `$id` (or the root), and the base URI of its references. */
interface Resource {
  readonly schema: JsonSchema;
  readonly base: string;
}

/** Indexes a schema in order to resolve its references. Never fetches external schemas. */
export class References {
  readonly #root: Resource;
  readonly #resourcesBySchema: Map<JsonSchema, Resource> = new Map();
  /** Keyed by `$id`, both as written and as an absolute URI, and by `#anchor`. */
  readonly #schemasByName: Map<string, JsonSchema[]> = new Map();

  constructor(root: JsonSchema) {
    // `schema:/` is a placeholder base URI, so that `URL` can resolve relative addresses.
    this.#root = { schema: root, base: "schema:/" };
    // Breadth-first search: the loop also visits the entries that it adds.
    const enclosingResources = new Map([[root, this.#root]]);
    for (const [schema, enclosing] of enclosingResources) {
      const { $id: id, $anchor, $dynamicAnchor } = schema;
      let resource = enclosing;
      if (typeof id === "string") {
        const name = id.replace(/#$/, "");
        // An `$id` that starts with `#` is an anchor, and does not begin a new resource.
        if (!id.startsWith("#")) resource = { schema, base: toAbsolute(name, enclosing.base) };
        for (const alias of new Set([name, toAbsolute(name, enclosing.base)])) {
          this.#addName(alias, schema);
        }
      }
      for (const anchor of [$anchor, $dynamicAnchor]) {
        if (typeof anchor === "string") this.#addName(`#${anchor}`, schema);
      }
      this.#resourcesBySchema.set(schema, resource);
      for (const { schema: inner } of subschemasOf(schema)) {
        if (!enclosingResources.has(inner)) enclosingResources.set(inner, resource);
      }
    }
  }

  /**
   * Finds the target of a reference.
   *
   * @param referrer The schema that contains the reference.
   * @param reference The reference, such as `#/$defs/address`.
   * @returns The target schemas, or `undefined` if there is no target in this schema. The list has
   *   several entries if an `$id` or anchor is duplicated, and none if the target is a boolean.
   */
  resolve(referrer: JsonSchema, reference: string): readonly JsonSchema[] | undefined {
    const [address = "", fragment = ""] = reference.split(/#(.*)/s);
    const resource = this.#resourcesBySchema.get(referrer) ?? this.#root;
    const documents = address === ""
      ? [resource.schema]
      : this.#schemasByName.get(toAbsolute(address, resource.base)) ??
        this.#schemasByName.get(address);
    if (documents === undefined) return undefined;
    // A fragment that does not start with a slash is an anchor, not a JSON pointer.
    if (/^[^/]/.test(fragment)) return this.#schemasByName.get(`#${fragment}`);
    const targets = documents.map((document) =>
      // Schema generators write pointers relative to the root even inside a schema with an `$id`.
      resolvePointer(document, fragment) ??
        (address === "" ? resolvePointer(this.#root.schema, fragment) : undefined)
    ).filter((target) => isObject(target) || typeof target === "boolean");
    return targets.length === 0 ? undefined : targets.filter(isObject);
  }

  #addName(name: string, schema: JsonSchema): void {
    this.#schemasByName.set(name, [...this.#schemasByName.get(name) ?? [], schema]);
  }
}

function toAbsolute(address: string, base: string): string {
  return orUndefined(() => new URL(address, base).href) ?? address;
}

function resolvePointer(document: JsonSchema, pointer: string): unknown {
  let current: unknown = document;
  for (const segment of pointer.split("/").slice(1)) {
    // A JSON pointer escapes `/` as `~1`, and `~` as `~0`.
    const name = (orUndefined(() => decodeURIComponent(segment)) ?? segment)
      .replaceAll("~1", "/").replaceAll("~0", "~");
    if (typeof current !== "object" || current === null || !Object.hasOwn(current, name)) {
      return undefined;
    }
    current = (current as JsonSchema)[name];
  }
  return current;
}
