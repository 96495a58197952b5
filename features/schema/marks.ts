/**
 * The marks `x-gdpr-sensitive` of a schema, behind references and combinators too.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { References } from "./references.ts";
import { pathBelow, REFERENCES, type Subschema, subschemasOf } from "./subschemas.ts";

/** The keyword that marks personal data. */
export const MARK = "x-gdpr-sensitive";

/**
 * Reads a mark: `true`, or a text that is not empty. Contract: C255.
 *
 * @returns The category, empty for `true`; `null` when the schema is not marked.
 */
export function markOf(schema: JsonSchema): string | null {
  const mark = Object.hasOwn(schema, MARK) ? schema[MARK] : undefined;
  if (mark === true) return "";
  return typeof mark === "string" && mark !== "" ? mark : null;
}

/** Returns true for a step that the contract follows: `properties`, and a single `items`. */
export function isPortable({ keyword, target }: Subschema): boolean {
  return target === "member" || (keyword === "items" && target === "items");
}

/** Visits after which {@linkcode MarkGraph.list} enters no schema again. */
const MAX_VISITS = 10_000;

/** A schema as a graph, in which a reference is one more step. */
export class MarkGraph {
  readonly root: JsonSchema;
  readonly references: References;
  readonly #steps: Map<JsonSchema, readonly Subschema[]> = new Map();
  readonly #names: Set<unknown> = new Set();
  readonly #leading: Set<JsonSchema> = new Set();

  constructor(root: JsonSchema) {
    this.root = root;
    this.references = new References(root);
    const parents = new Map<JsonSchema, JsonSchema[]>([[root, []]]);
    for (const schema of parents.keys()) {
      const steps = subschemasOf(schema).filter(({ target }) => target !== "definition");
      for (const keyword of REFERENCES) {
        const reference = schema[keyword];
        if (typeof reference !== "string") continue;
        for (const inner of this.references.resolve(schema, reference) ?? []) {
          steps.push({ keyword, key: undefined, target: "self", schema: inner });
        }
      }
      this.#steps.set(schema, steps);
      if (markOf(schema) !== null) this.#leading.add(schema);
      for (const { schema: inner, target, key } of steps) {
        if (target === "member") this.#names.add(key);
        if (!parents.has(inner)) parents.set(inner, []);
        parents.get(inner)!.push(schema);
      }
    }
    for (const schema of this.#leading) {
      for (const parent of parents.get(schema)!) this.#leading.add(parent);
    }
  }

  /** Returns true when the root uses this schema. */
  has(schema: object): boolean {
    return this.#steps.has(schema as JsonSchema);
  }

  /** Returns true when a member of that name is declared anywhere in the schema. */
  declares(name: string): boolean {
    return this.#names.has(name);
  }

  /** Returns true when a schema has a mark, or leads to one. */
  leadsToMark(schema: JsonSchema): boolean {
    return this.#leading.has(schema);
  }

  /** The schemas that a schema applies, to its value or to parts of it. */
  steps(schema: JsonSchema): readonly Subschema[] {
    return this.#steps.get(schema) ?? [];
  }

  /** The schemas that describe the same value as the given ones, these included. */
  together(
    schemas: Iterable<JsonSchema>,
    follow: (step: Subschema) => boolean = () => true,
  ): JsonSchema[] {
    const all = new Set(schemas);
    for (const schema of all) {
      for (const step of this.steps(schema)) {
        if (step.target === "self" && follow(step)) all.add(step.schema);
      }
    }
    return [...all];
  }

  /**
   * Visits each schema at each of its paths. It does not enter a schema again from inside itself.
   *
   * @param visit Gets the steps from the root, and returns false to leave out what is below.
   */
  walk(visit: (schema: JsonSchema, path: string, steps: readonly Subschema[]) => boolean): void {
    const within = new Set<JsonSchema>();
    const enter = (schema: JsonSchema, path: string, steps: readonly Subschema[]): void => {
      if (within.has(schema) || !visit(schema, path, steps)) return;
      within.add(schema);
      for (const step of this.steps(schema)) {
        if (step.target !== "nothing") enter(step.schema, pathBelow(path, step), [...steps, step]);
      }
      within.delete(schema);
    };
    enter(this.root, "", []);
  }

  /** As {@linkcode walk}, for a listing: a dozen models that refer to each other have more paths than it can hold. */
  list(visit: Parameters<MarkGraph["walk"]>[0]): void {
    const entered = new Set<JsonSchema>();
    let visits = 0;
    this.walk((schema, path, steps) => {
      const enters = visit(schema, path, steps) && (++visits <= MAX_VISITS || !entered.has(schema));
      if (enters) entered.add(schema);
      return enters;
    });
  }
}

/** Returns true when a schema marks anything. */
export function hasMarks(schema: JsonSchema): boolean {
  return new MarkGraph(schema).leadsToMark(schema);
}
