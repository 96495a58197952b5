/**
 * Finds a schema's _marks_: the `x-gdpr-sensitive` keywords that tell the `gdpr` plugin which
 * fields to encrypt. The search follows references and combinators such as `anyOf`.
 *
 * @module
 */

import { MARK } from "../../runtime/api/marks.ts";
import type { JsonSchema } from "./json_schema.ts";
import { References } from "./references.ts";
import { extendPath, REFERENCE_KEYWORDS, type Subschema, subschemasOf } from "./subschemas.ts";

export { MARK };

/**
 * Reads a schema's own mark, which is `true` or a non-empty category name. Contract: C255.
 *
 * @returns The category, `""` for `true`, or `null` if the schema is not marked.
 */
export function markOf(schema: JsonSchema): string | null {
  const mark = Object.hasOwn(schema, MARK) ? schema[MARK] : undefined;
  if (mark === true) return "";
  return typeof mark === "string" && mark !== "" ? mark : null;
}

/** Returns true for a step that all BabelQueue SDKs follow: `properties` and a single `items`. */
export function isPortable({ keyword, target }: Subschema): boolean {
  return target === "member" || (keyword === "items" && target === "items");
}

/** After this many visits, {@linkcode MarkGraph.list} no longer enters a schema a second time. */
const MAX_VISITS = 10_000;

/**
 * An immutable graph of a schema and the subschemas that it uses. Each edge is a _step_: a keyword
 * such as `properties` or `anyOf`, or a resolved reference. References can form cycles. An entry of
 * `$defs` is part of the graph only if it is referenced.
 */
export class MarkGraph {
  readonly root: JsonSchema;
  readonly references: References;
  readonly #stepsBySchema: Map<JsonSchema, readonly Subschema[]> = new Map();
  readonly #propertyNames: Set<unknown> = new Set();
  readonly #schemasLeadingToMark: Set<JsonSchema> = new Set();

  constructor(root: JsonSchema) {
    this.root = root;
    this.references = new References(root);
    // Breadth-first search: the loop also visits the keys that it adds.
    const parentsBySchema = new Map<JsonSchema, JsonSchema[]>([[root, []]]);
    for (const schema of parentsBySchema.keys()) {
      const steps = subschemasOf(schema).filter(({ target }) => target !== "definition");
      for (const keyword of REFERENCE_KEYWORDS) {
        const reference = schema[keyword];
        if (typeof reference !== "string") continue;
        for (const referencedSchema of this.references.resolve(schema, reference) ?? []) {
          steps.push({ keyword, key: undefined, target: "self", schema: referencedSchema });
        }
      }
      this.#stepsBySchema.set(schema, steps);
      if (markOf(schema) !== null) this.#schemasLeadingToMark.add(schema);
      for (const { schema: child, target, key } of steps) {
        if (target === "member") this.#propertyNames.add(key);
        if (!parentsBySchema.has(child)) parentsBySchema.set(child, []);
        parentsBySchema.get(child)!.push(schema);
      }
    }
    // So far the set holds only the marked schemas. Add all their ancestors.
    for (const schema of this.#schemasLeadingToMark) {
      for (const parent of parentsBySchema.get(schema)!) this.#schemasLeadingToMark.add(parent);
    }
  }

  /** Returns true if `schema` is reachable from the root. */
  has(schema: object): boolean {
    return this.#stepsBySchema.has(schema as JsonSchema);
  }

  /** Returns true if any `properties` in the graph declares this name. */
  declares(name: string): boolean {
    return this.#propertyNames.has(name);
  }

  /** Returns true if `schema`, or any schema reachable from it, is marked. */
  leadsToMark(schema: JsonSchema): boolean {
    return this.#schemasLeadingToMark.has(schema);
  }

  /** Returns the steps to the subschemas that apply to `schema`'s value or to parts of it. */
  steps(schema: JsonSchema): readonly Subschema[] {
    return this.#stepsBySchema.get(schema) ?? [];
  }

  /**
   * Returns `schemas` plus all schemas that describe the same value, such as the branches of an
   * `anyOf` or the target of a `$ref`. Takes only the steps that `shouldFollow` accepts.
   */
  together(
    schemas: Iterable<JsonSchema>,
    shouldFollow: (step: Subschema) => boolean = () => true,
  ): JsonSchema[] {
    const sameValueSchemas = new Set(schemas);
    for (const schema of sameValueSchemas) {
      for (const step of this.steps(schema)) {
        if (step.target === "self" && shouldFollow(step)) sameValueSchemas.add(step.schema);
      }
    }
    return [...sameValueSchemas];
  }

  /**
   * Visits each schema depth first, once for every route that leads to it. Does not follow cycles.
   *
   * @param visit Receives the data path (such as `a.b[]`) and the steps from the root. Returns
   *   false to skip the schema's descendants.
   */
  walk(visit: (schema: JsonSchema, path: string, steps: readonly Subschema[]) => boolean): void {
    const ancestors = new Set<JsonSchema>();
    const enter = (schema: JsonSchema, path: string, steps: readonly Subschema[]): void => {
      if (ancestors.has(schema) || !visit(schema, path, steps)) return;
      ancestors.add(schema);
      for (const step of this.steps(schema)) {
        if (step.target !== "nothing") enter(step.schema, extendPath(path, step), [...steps, step]);
      }
      ancestors.delete(schema);
    };
    enter(this.root, "", []);
  }

  /**
   * Like {@linkcode walk}, but limited by `MAX_VISITS`, because a dozen models that reference each
   * other already have too many paths to list.
   */
  list(visit: Parameters<MarkGraph["walk"]>[0]): void {
    const enteredSchemas = new Set<JsonSchema>();
    let visitCount = 0;
    this.walk((schema, path, steps) => {
      const isWanted = visit(schema, path, steps);
      if (!isWanted) return false;
      visitCount++;
      const shouldEnter = visitCount <= MAX_VISITS || !enteredSchemas.has(schema);
      if (shouldEnter) enteredSchemas.add(schema);
      return shouldEnter;
    });
  }
}

/** Returns true if a schema, or any subschema that it uses, is marked. */
export function hasMarks(schema: JsonSchema): boolean {
  return new MarkGraph(schema).leadsToMark(schema);
}
