/**
 * The marks of a schema, by the place in the data that they cover. Every alternative of a schema counts, so a
 * place depends on names and indexes alone, and the clear and the encrypted payload have the same places.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";
import { isObject, type JsonSchema } from "../features/schema/json_schema.ts";
import { type MarkFault, markFaults } from "../features/schema/mark_faults.ts";
import { MarkGraph, markOf } from "../features/schema/marks.ts";
import { REFERENCES, type Subschema } from "../features/schema/subschemas.ts";

/** A schema, prepared for walks over data. */
export class Marks {
  readonly graph: MarkGraph;
  readonly faults: readonly MarkFault[];
  /** The place of the payload; undefined when the schema marks nothing. */
  readonly root: Place | undefined;
  readonly #ids: Map<JsonSchema, number> = new Map();
  readonly #places: Map<string, Place> = new Map();

  constructor(schema: JsonSchema) {
    this.graph = new MarkGraph(schema);
    this.faults = markFaults(this.graph);
    this.root = this.placeOf([schema], schema);
  }

  /**
   * The place that some schemas describe. A recursive schema comes back to the same object.
   *
   * @param schemas The schemas.
   * @param portable The one that the other SDKs find there, if any.
   * @returns The place; undefined when no mark is there or below it.
   */
  placeOf(schemas: readonly JsonSchema[], portable: unknown): Place | undefined {
    const all = this.graph.together(schemas).filter((schema) => this.graph.leadsToMark(schema));
    if (all.length === 0) return undefined;
    const shared = all.find((schema) => schema === portable);
    const key = `${all.map((schema) => this.#idOf(schema)).sort()} ${shared && this.#idOf(shared)}`;
    if (!this.#places.has(key)) this.#places.set(key, new Place(this, all, shared));
    return this.#places.get(key);
  }

  #idOf(schema: JsonSchema): number {
    if (!this.#ids.has(schema)) this.#ids.set(schema, this.#ids.size);
    return this.#ids.get(schema)!;
  }
}

/** A schema, and a test for the names or indexes that it covers. */
type Rule<Key> = readonly [schema: JsonSchema, covers: (key: Key) => boolean];

/** A place in the data, at or above a mark. */
export class Place {
  /** True when the value here is encrypted. */
  readonly marked: boolean;
  /** True when the mark here is found through `properties` and `items` alone, as in the contract. */
  readonly portable: boolean;
  readonly #marks: Marks;
  readonly #shared: JsonSchema | undefined;
  readonly #named: Map<string, JsonSchema[]> = new Map();
  readonly #members: Rule<string>[] = [];
  readonly #items: Rule<number>[] = [];
  /** From this index on, all items are alike. */
  #tupleLength = 0;
  readonly #below: Map<string | number, Place | undefined> = new Map();

  constructor(marks: Marks, schemas: readonly JsonSchema[], shared: JsonSchema | undefined) {
    this.#marks = marks;
    this.#shared = shared;
    this.marked = schemas.some((schema) => markOf(schema) !== null);
    this.portable = shared !== undefined && markOf(shared) !== null;
    for (const schema of schemas) {
      for (const step of marks.graph.steps(schema)) {
        if (marks.graph.leadsToMark(step.schema)) this.#add(schema, step);
      }
    }
  }

  /** The place of a member; undefined when no mark is there or below it. */
  member(name: string): Place | undefined {
    const named = this.#named.get(name);
    if (named === undefined && this.#members.length === 0) return undefined;
    const rules = this.#members.map(([, covers]) => covers(name));
    // The names of a record share their places, so that data does not grow this map.
    return this.#kept(named ? `.${name}` : rules.join(), () => {
      const covering = this.#members.filter((_, index) => rules[index]).map(([schema]) => schema);
      const properties = this.#shared?.["properties"];
      const shared = named && isObject(properties) ? properties[name] : undefined;
      return this.#marks.placeOf([...named ?? [], ...covering], shared);
    });
  }

  /** The place of an item; undefined when no mark is there or below it. */
  item(index: number): Place | undefined {
    return this.#kept(Math.min(index, this.#tupleLength), () => {
      const covering = this.#items.filter(([, covers]) => covers(index)).map(([schema]) => schema);
      return this.#marks.placeOf(covering, this.#shared?.["items"]);
    });
  }

  #kept(key: string | number, find: () => Place | undefined): Place | undefined {
    if (!this.#below.has(key)) this.#below.set(key, find());
    return this.#below.get(key);
  }

  #add(outer: JsonSchema, { keyword, key, target, schema }: Subschema): void {
    if (target === "member") {
      this.#named.set(key as string, [...this.#named.get(key as string) ?? [], schema]);
    } else if (target === "pattern") {
      // `^(.*)$` stands for any name, line breaks included. A pattern of another language covers every name.
      const pattern = compiled(key as string, "s");
      this.#members.push([schema, (name) => pattern?.test(name) ?? true]);
    } else if (target === "otherMembers") {
      const declaring = keyword === "additionalProperties"
        ? [outer]
        : this.#marks.graph.together([outer], alwaysApplies);
      const declares = declaredBy(declaring);
      this.#members.push([schema, (name) => !declares(name)]);
    } else if (target === "item") {
      this.#tupleLength = Math.max(this.#tupleLength, key as number + 1);
      this.#items.push([schema, (index) => index === key]);
    } else if (target === "items" || target === "otherItems") {
      const tuple = [outer["items"], outer["prefixItems"]].find(Array.isArray);
      const first = target === "items" ? 0 : tuple?.length ?? 0;
      this.#tupleLength = Math.max(this.#tupleLength, first);
      this.#items.push([schema, (index) => index >= first]);
    }
  }
}

function alwaysApplies({ keyword }: Subschema): boolean {
  return keyword === "allOf" || REFERENCES.includes(keyword);
}

function declaredBy(schemas: readonly JsonSchema[]): (name: string) => boolean {
  const keysOf = (keyword: string): string[] =>
    schemas.map((schema) => schema[keyword]).filter(isObject).flatMap(Object.keys);
  const names = new Set(keysOf("properties"));
  const patterns = keysOf("patternProperties").map((source) => compiled(source, ""));
  return (name) => names.has(name) || patterns.some((pattern) => pattern?.test(name));
}

/** Without the flag `u`, JavaScript would read the `\A` of a Python pattern as a letter and match no name. */
function compiled(source: string, flags: string): RegExp | undefined {
  return orUndefined(() => new RegExp(source, `u${flags}`));
}
