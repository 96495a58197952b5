/**
 * Compiles a JSON Schema into a structure that says which parts of a payload to encrypt.
 *
 * A _mark_ is the keyword `x-gdpr-sensitive`. A _place_ combines all subschemas that describe one
 * position in the payload. `markedValues` starts at the root place, and steps to a child place for
 * each field name or array index. Places are created on demand and cached.
 *
 * Every alternative of a schema (`anyOf`, `if` and so on) applies, whatever the value is. A place
 * therefore depends only on names and indexes, and is the same before and after encryption.
 *
 * The SDKs of other languages follow only `properties` and `items`. A subschema that can be reached
 * in that way is _portable_.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";
import { isObject, type JsonSchema } from "../features/schema/json_schema.ts";
import { type MarkFault, markFaults } from "../features/schema/mark_faults.ts";
import { MarkGraph, markOf } from "../features/schema/marks.ts";
import { REFERENCE_KEYWORDS, type Subschema } from "../features/schema/subschemas.ts";

/** The analysis of one schema's marks. */
export class Marks {
  readonly graph: MarkGraph;
  /** The marks that cannot be applied, such as a misspelt one. */
  readonly faults: readonly MarkFault[];
  /** The place of the whole payload, or `undefined` if the schema marks nothing. */
  readonly root: PayloadPosition | undefined;
  readonly #schemaIds: Map<JsonSchema, number> = new Map();
  /** Every place so far, keyed by the ids of its schemas and of its portable schema. */
  readonly #places: Map<string, PayloadPosition> = new Map();

  constructor(schema: JsonSchema) {
    this.graph = new MarkGraph(schema);
    this.faults = markFaults(this.graph);
    this.root = this.placeOf([schema], schema);
  }

  /**
   * Returns the place that `schemas` describe, or `undefined` if no mark is at or below it. The
   * same schemas give the same object, so a recursive schema has a finite number of places.
   *
   * @param portableCandidate The subschema that other SDKs find at this position, if any.
   */
  placeOf(schemas: readonly JsonSchema[], portableCandidate: unknown): PayloadPosition | undefined {
    const markingSchemas = this.graph.together(schemas).filter((schema) =>
      this.graph.leadsToMark(schema)
    );
    if (markingSchemas.length === 0) return undefined;
    const portableSchema = markingSchemas.find((schema) => schema === portableCandidate);
    const key = `${markingSchemas.map((schema) => this.#getOrAssignId(schema)).sort()} ${
      portableSchema && this.#getOrAssignId(portableSchema)
    }`;
    if (!this.#places.has(key)) {
      this.#places.set(key, new PayloadPosition(this, markingSchemas, portableSchema));
    }
    return this.#places.get(key);
  }

  #getOrAssignId(schema: JsonSchema): number {
    if (!this.#schemaIds.has(schema)) this.#schemaIds.set(schema, this.#schemaIds.size);
    return this.#schemaIds.get(schema)!;
  }
}

/** A subschema, and a predicate for the field names or array indexes that it applies to. */
type Rule<Key> = readonly [schema: JsonSchema, covers: (key: Key) => boolean];

/** A position in a payload that is marked, or has a mark below it. */
export class PayloadPosition {
  /** True if the value at this position is to be encrypted. */
  readonly marked: boolean;
  /** True if the mark is on the portable subschema, so that other SDKs find it too. */
  readonly portable: boolean;
  readonly #marks: Marks;
  readonly #portableSchema: JsonSchema | undefined;
  /** The subschemas of the fields that `properties` declares. */
  readonly #schemasByName: Map<string, JsonSchema[]> = new Map();
  /** Rules for fields that are matched by a pattern, or by not being declared. */
  readonly #memberRules: Rule<string>[] = [];
  readonly #itemRules: Rule<number>[] = [];
  /** The number of leading items that may each have their own place. Later items share one. */
  #tupleLength = 0;
  /** The cache of child places. An `undefined` entry means that the child leads to no mark. */
  readonly #children: Map<string | number, PayloadPosition | undefined> = new Map();

  constructor(marks: Marks, schemas: readonly JsonSchema[], portable: JsonSchema | undefined) {
    this.#marks = marks;
    this.#portableSchema = portable;
    this.marked = schemas.some((schema) => markOf(schema) !== null);
    this.portable = portable !== undefined && markOf(portable) !== null;
    for (const schema of schemas) {
      for (const step of marks.graph.steps(schema)) {
        if (marks.graph.leadsToMark(step.schema)) this.#addSubschema(schema, step);
      }
    }
  }

  /** Returns the place of a field, or `undefined` if no mark is at or below it. */
  member(name: string): PayloadPosition | undefined {
    const declaredSchemas = this.#schemasByName.get(name);
    if (declaredSchemas === undefined && this.#memberRules.length === 0) return undefined;
    const ruleMatches = this.#memberRules.map(([, covers]) => covers(name));
    // Undeclared names are cached by the rules that they match, so that a record's arbitrary keys
    // cannot grow the cache.
    return this.#cachedChild(declaredSchemas ? `.${name}` : ruleMatches.join(), () => {
      const ruleSchemas = this.#memberRules.filter((_, index) => ruleMatches[index]).map((
        [schema],
      ) => schema);
      const properties = this.#portableSchema?.["properties"];
      const portableSchema = declaredSchemas && isObject(properties) ? properties[name] : undefined;
      return this.#marks.placeOf([...declaredSchemas ?? [], ...ruleSchemas], portableSchema);
    });
  }

  /** Returns the place of an array item, or `undefined` if no mark is at or below it. */
  item(index: number): PayloadPosition | undefined {
    return this.#cachedChild(Math.min(index, this.#tupleLength), () => {
      const ruleSchemas = this.#itemRules.filter(([, covers]) => covers(index)).map(([schema]) =>
        schema
      );
      return this.#marks.placeOf(ruleSchemas, this.#portableSchema?.["items"]);
    });
  }

  #cachedChild(
    key: string | number,
    compute: () => PayloadPosition | undefined,
  ): PayloadPosition | undefined {
    if (!this.#children.has(key)) this.#children.set(key, compute());
    return this.#children.get(key);
  }

  /** Records which fields or items a subschema of `parentSchema` applies to. */
  #addSubschema(parentSchema: JsonSchema, { keyword, key, target, schema }: Subschema): void {
    if (target === "member") {
      this.#schemasByName.set(key as string, [
        ...this.#schemasByName.get(key as string) ?? [],
        schema,
      ]);
    } else if (target === "pattern") {
      // The flag `s` lets `^(.*)$` match any name, even with line breaks. A pattern that JavaScript
      // cannot compile, because it was written for another language, covers every name.
      const pattern = tryCompile(key as string, "s");
      this.#memberRules.push([schema, (name) => pattern?.test(name) ?? true]);
    } else if (target === "otherMembers") {
      // `additionalProperties` sees only the names that `parentSchema` itself declares, whereas
      // `unevaluatedProperties` also sees those declared through `allOf` and references.
      const declaringSchemas = keyword === "additionalProperties"
        ? [parentSchema]
        : this.#marks.graph.together([parentSchema], alwaysApplies);
      const isDeclared = createDeclaredNameTest(declaringSchemas);
      this.#memberRules.push([schema, (name) => !isDeclared(name)]);
    } else if (target === "item") {
      this.#tupleLength = Math.max(this.#tupleLength, key as number + 1);
      this.#itemRules.push([schema, (index) => index === key]);
    } else if (target === "items" || target === "otherItems") {
      const tuple = [parentSchema["items"], parentSchema["prefixItems"]].find(Array.isArray);
      const firstIndex = target === "items" ? 0 : tuple?.length ?? 0;
      this.#tupleLength = Math.max(this.#tupleLength, firstIndex);
      this.#itemRules.push([schema, (index) => index >= firstIndex]);
    }
  }
}

function alwaysApplies({ keyword }: Subschema): boolean {
  return keyword === "allOf" || REFERENCE_KEYWORDS.includes(keyword);
}

/** Returns a predicate for the names that `properties` or `patternProperties` declare. */
function createDeclaredNameTest(schemas: readonly JsonSchema[]): (name: string) => boolean {
  const keysUnder = (keyword: string): string[] =>
    schemas.map((schema) => schema[keyword]).filter(isObject).flatMap(Object.keys);
  const names = new Set(keysUnder("properties"));
  const patterns = keysUnder("patternProperties").map((source) => tryCompile(source, ""));
  return (name) => names.has(name) || patterns.some((pattern) => pattern?.test(name));
}

/**
 * Compiles a pattern, or returns `undefined` if JavaScript rejects it. Without the flag `u`, the
 * `\A` of a Python pattern would be read as a letter, and the pattern would silently match no name.
 */
function tryCompile(source: string, flags: string): RegExp | undefined {
  return orUndefined(() => new RegExp(source, `u${flags}`));
}
