/**
 * Resolves the `$ref`s of a JSON Schema, either to embed the schema in an AsyncAPI document or to
 * compare it with another version.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";
import { isSchema, mapInner, mapSchemas } from "./schema_tree.ts";

/**
 * Copies a schema so that it can be embedded in a document at `location`, a pointer such as
 * `#/components/schemas/order`. References within the schema become pointers from the document's
 * root, and `$id`, `$anchor` and `$schema` are removed. Other references stay as they are.
 */
export function relocateSchema(location: string, root: JsonSchema): unknown {
  const pointersByIdOrAnchor = new Map<string, string>();
  // A `$ref` that is only a fragment is relative to its _resource_: the nearest enclosing schema
  // with an `$id`, or else the root, whose pointer is "".
  const resourceRoots: string[] = [""];
  const resourceOf = (pointer: string): string | undefined =>
    resourceRoots.findLast((resource) => `${pointer}/`.startsWith(`${resource}/`));
  // Several resources may define the same anchor. The keys are `<resource's pointer>#<anchor>`.
  const pointersByScopedAnchor = new Map<string, string>();
  mapSchemas(root, (schema, pointer) => {
    const { $id: id, $anchor: anchor } = schema;
    if (typeof id === "string") pointersByIdOrAnchor.set(id.replace(/#$/, ""), pointer);
    if (typeof id === "string" && !id.startsWith("#")) resourceRoots.push(pointer);
    if (typeof id === "string" && id.startsWith("#")) {
      pointersByScopedAnchor.set(resourceOf(pointer) + id, pointer);
    }
    if (typeof anchor === "string") {
      pointersByIdOrAnchor.set(`#${anchor}`, pointer);
      pointersByScopedAnchor.set(`${resourceOf(pointer)}#${anchor}`, pointer);
    }
    return schema;
  });
  return mapSchemas(
    root,
    ({ $id: _id, $anchor: _anchor, $schema: _dialect, ...schema }, pointer) => {
      const { $ref: reference } = schema;
      if (typeof reference !== "string") return schema;
      const [, address = "", fragment = ""] = /^([^#]*)#?(.*)$/s.exec(reference)!;
      const basePointer = address === "" ? resourceOf(pointer) : pointersByIdOrAnchor.get(address);
      // A fragment that does not start with a slash names an anchor. Prefer the one in the addressed
      // resource, but accept any, because an unknown address may be the name of this schema's file.
      if (/^[^/]/.test(fragment) && pointersByIdOrAnchor.has(`#${fragment}`)) {
        const anchorPointer = pointersByScopedAnchor.get(`${basePointer}#${fragment}`) ??
          pointersByIdOrAnchor.get(`#${fragment}`);
        return { ...schema, $ref: location + anchorPointer };
      }
      return basePointer === undefined
        ? schema
        : { ...schema, $ref: location + basePointer + fragment };
    },
  );
}

/**
 * Copies a schema with each `$ref` replaced by its target. Recursion produces a cyclic graph.
 *
 * @param shouldKeep Chooses the keywords to copy.
 * @returns The graph, and the references that could not be resolved and remain in it as `$ref`.
 */
export function withoutReferences(
  schema: JsonSchema,
  shouldKeep: (keyword: string) => boolean,
): { readonly graph: unknown; readonly unresolved: readonly string[] } {
  const root = relocateSchema("#", schema);
  const copies = new Map<object, Record<string, unknown>>();
  const unresolved = new Set<string>();
  const copyResolved = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(copyResolved);
    if (!isSchema(value) || copies.has(value)) return copies.get(value as object) ?? value;
    const node: Record<string, unknown> = {};
    // Register the copy before filling it, so that a cycle leads back to it.
    copies.set(value, node);
    const [referrer = {}, ...targets] = followReferences(value, root, unresolved).map((part) =>
      Object.fromEntries(Object.entries(part).filter(([keyword]) => shouldKeep(keyword)))
    );
    return Object.assign(node, mapInner(targets.reduce(mergeSchemas, referrer), copyResolved));
  };
  return { graph: copyResolved(root), unresolved: [...unresolved] };
}

/**
 * Follows a chain of `$ref`s, and returns each schema on the way without its `$ref`. A reference
 * that has no target or closes a loop is kept, and added to `unresolved`.
 */
function followReferences(start: JsonSchema, root: unknown, unresolved: Set<string>): JsonSchema[] {
  const chain: JsonSchema[] = [];
  const seen = new Set<unknown>([start]);
  for (let current = start;;) {
    const { $ref: reference, ...otherKeywords } = current;
    const target = typeof reference === "string" ? resolvePointer(reference, root) : undefined;
    if (target === undefined || seen.has(target)) {
      if (typeof reference === "string") unresolved.add(reference);
      return [...chain, current];
    }
    chain.push(otherKeywords);
    seen.add(target);
    // A target may be a boolean schema: `false` allows no value, and `true` allows any.
    current = isSchema(target) ? target : target === false ? { enum: [] } : {};
  }
}

/** Resolves a reference such as `#/a/b`. Returns undefined for other forms or a missing path. */
function resolvePointer(reference: string, root: unknown): unknown {
  if (!/^#(\/|$)/.test(reference)) return undefined;
  // Unlike `decodeURIComponent`, `URLSearchParams` does not throw on a malformed escape.
  const percentDecode = (token: string): string =>
    token.replace(/(%[\da-f]{2})+/gi, (escapes) => new URLSearchParams(`a=${escapes}`).get("a")!);
  return reference.split("/").slice(1).reduce((parent, token) => {
    const name = percentDecode(token).replaceAll("~1", "/").replaceAll("~0", "~");
    return Object.hasOwn(Object(parent), name) ? (parent as JsonSchema)[name] : undefined;
  }, root);
}

/** These keywords affect each other, so merging them from two schemas would change the meaning. */
const MEMBER_KEYWORDS = /^(properties|patternProperties|additionalProperties)$/;

/** Combines two schemas into one that requires both, using `allOf` if their keywords conflict. */
function mergeSchemas(referrer: JsonSchema, target: JsonSchema): JsonSchema {
  const hasMemberKeywords = (schema: JsonSchema): boolean =>
    Object.keys(schema).some((name) => MEMBER_KEYWORDS.test(name));
  const hasConflict = Object.keys(target).some((name) => name in referrer) ||
    (hasMemberKeywords(referrer) && hasMemberKeywords(target));
  return hasConflict
    ? { ...referrer, allOf: [target, referrer["allOf"] ?? []].flat() }
    : { ...target, ...referrer };
}
