/**
 * An exported JSON Schema in the form that every SDK reads: no references, and marks only where they are found.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";

const MARK = "x-gdpr-sensitive";
/** Keywords whose values are data, not schemas. */
const DATA: readonly string[] = ["enum", "const", "default", "examples", "required"];
/** Lists of alternatives. */
const COMBINATORS: readonly string[] = ["anyOf", "oneOf", "allOf"];
/** Where references point to; nothing does any more. */
const DEFINITIONS: readonly string[] = ["definitions", "$defs"];

/**
 * Replaces references by what they name, and moves marks to where they are found.
 *
 * @param exported What a library exported.
 * @param urn For errors.
 * @returns The schema.
 * @throws {BabelQueueError} `unsupported` when it is no object; `invalid_option` when a mark cannot be found.
 */
export function plainSchema(exported: unknown, urn: string): JsonSchema {
  if (!isObject(exported)) {
    throw new BabelQueueError(
      "unsupported",
      `Cannot export the schema of '${urn}': what was exported is no JSON Schema`,
    );
  }
  return new Plainer(exported, urn).schema(exported, "", []);
}

class Plainer {
  readonly #root: JsonSchema;
  readonly #urn: string;

  constructor(root: JsonSchema, urn: string) {
    this.#root = root;
    this.#urn = urn;
  }

  /** @param within References that led here. */
  schema(given: JsonSchema, path: string, within: readonly string[]): JsonSchema {
    const { $ref: ref, ...beside } = given;
    if (typeof ref !== "string") return this.#members(given, path, within);
    if (within.includes(ref)) {
      // The schema is recursive: accept any value from here on.
      if (this.#marked(given, [])) this.#refuse(path, "in a schema that holds itself");
      return this.#members(beside, path, within);
    }
    const target = this.#find(ref);
    if (target === undefined) return this.#members(given, path, within);
    return this.schema({ ...target, ...beside }, path, [...within, ref]);
  }

  #members(given: JsonSchema, path: string, within: readonly string[]): JsonSchema {
    const [only, ...more] = Array.isArray(given["allOf"]) ? given["allOf"] : [];
    if (isObject(only) && more.length === 0) {
      const { allOf: _, ...beside } = given;
      return this.schema({ ...only, ...beside }, path, within);
    }
    const entries: [string, unknown][] = [];
    let mark: unknown;
    for (const [keyword, value] of Object.entries(given)) {
      if (DEFINITIONS.includes(keyword)) continue;
      if (keyword === "properties" && isObject(value)) {
        entries.push([keyword, this.#properties(value, path, within)]);
      } else if (keyword === "items" && isObject(value)) {
        entries.push([keyword, this.schema(value, `${path}[]`, within)]);
      } else if (COMBINATORS.includes(keyword) && Array.isArray(value)) {
        const branches = value.map((branch) => this.#branch(branch, keyword, path, within));
        for (const branch of branches) mark ??= isMarked(branch) ? branch[MARK] : undefined;
        entries.push([keyword, branches]);
      } else {
        if (!DATA.includes(keyword) && this.#marked(value, [])) {
          this.#refuse(path, `in '${keyword}'`);
        }
        entries.push([keyword, value]);
      }
    }
    const plain: JsonSchema = Object.fromEntries(entries);
    return mark === undefined || isMarked(plain) ? plain : { ...plain, [MARK]: mark };
  }

  #properties(value: JsonSchema, path: string, within: readonly string[]): JsonSchema {
    return Object.fromEntries(
      Object.entries(value).map(([name, inner]) => {
        const at = path === "" ? name : `${path}.${name}`;
        return [name, isObject(inner) ? this.schema(inner, at, within) : inner];
      }),
    );
  }

  /** An alternative may be marked itself; a mark below it is found by no SDK. */
  #branch(
    branch: unknown,
    keyword: string,
    path: string,
    within: readonly string[],
  ): JsonSchema {
    if (!isObject(branch)) return branch as JsonSchema;
    const plain = this.schema(branch, path, within);
    const { [MARK]: _, ...unmarked } = plain;
    if (!isMarked(plain) && this.#marked(unmarked, [])) this.#refuse(path, `in '${keyword}'`);
    return plain;
  }

  /** Returns true when there is a mark in a schema or below it. */
  #marked(value: unknown, seen: readonly string[]): boolean {
    if (Array.isArray(value)) return value.some((item) => this.#marked(item, seen));
    if (!isObject(value)) return false;
    if (isMarked(value)) return true;
    const ref = value["$ref"];
    if (typeof ref === "string" && !seen.includes(ref)) {
      if (this.#marked(this.#find(ref), [...seen, ref])) return true;
    }
    return Object.entries(value).some(([keyword, inner]) =>
      !DATA.includes(keyword) && !DEFINITIONS.includes(keyword) && this.#marked(inner, seen)
    );
  }

  /** The subschema that a reference into this schema names. */
  #find(ref: string): JsonSchema | undefined {
    if (!ref.startsWith("#")) return undefined;
    let at: unknown = this.#root;
    for (const part of ref.slice(1).split("/").slice(1)) {
      const name = decodeURIComponent(part).replaceAll("~1", "/").replaceAll("~0", "~");
      at = isObject(at) && Object.hasOwn(at, name) ? at[name] : undefined;
    }
    return isObject(at) ? at : undefined;
  }

  #refuse(path: string, where: string): never {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot export the schema of '${this.#urn}': a mark '${MARK}' at '${
        path || "<root>"
      }' stands ${where}, where it encrypts nothing; mark the member itself`,
    );
  }
}

function isMarked(schema: unknown): boolean {
  if (!isObject(schema) || !Object.hasOwn(schema, MARK)) return false;
  const mark = schema[MARK];
  return mark === true || (typeof mark === "string" && mark !== "");
}
