/**
 * Schemas by URN.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { readJsonFile } from "../../internal/util/text_file.ts";
import { slipOf, visible } from "../../internal/util/typed_text.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { MARK } from "./marks.ts";
import { outage } from "../../runtime/delivery/outage.ts";

/** Provides the schema of each URN. */
// Contract: C288.
export interface SchemaProvider {
  /** The URNs that it has schemas for, where it can list them. */
  readonly urns?: readonly string[];
  /**
   * Looks up a schema. An error counts as an outage of the provider: the worker backs off and uses no attempt.
   * To refuse one message, throw a `NonRetriableError`.
   *
   * @param urn The URN of a message.
   * @returns Its schema; `undefined` when it has none, and any data is accepted.
   */
  schemaFor(urn: string): JsonSchema | undefined | Promise<JsonSchema | undefined>;
}

/**
 * Creates a provider of JSON Schemas for the plugins `schema` and `gdpr`, from an object whose
 * keys are URNs.
 *
 * @param schemas The schemas by URN, each an object or its JSON text.
 * @returns The provider.
 * @throws {BabelQueueError} `invalid_option` for a schema that is not a JSON object, and for a URN
 *   with white space or quotes, which no message would match.
 *
 * @example Schemas in the program
 * ```ts
 * import { check, mapProvider } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const schemas = mapProvider({
 *   "urn:babel:orders:created": { type: "object", required: ["order_id"] },
 * });
 * assert.equal(await check(schemas, "urn:babel:orders:created", {}), "order_id: missing_required");
 * assert.equal(await check(schemas, "urn:babel:orders:paid", {}), null);
 * ```
 */
export function mapProvider(
  schemas: Readonly<Record<string, JsonSchema | string>>,
): SchemaProvider {
  if (!isObject(schemas) || Symbol.iterator in schemas) {
    refuse("the schemas", "they must be a plain object with a schema for each URN");
  }
  const known = new Map(
    Object.entries(schemas).map(([urn, schema]) => {
      const slip = slipOfUrn(urn);
      if (slip !== undefined) refuse("the schemas", slip);
      return [urn, schemaOf(schema, `'${urn}'`)];
    }),
  );
  const urns = [...known.keys()];
  return withUrns({ urns, schemaFor: (urn: string) => known.get(urn) }, urns);
}

const listed: WeakMap<SchemaProvider, readonly string[]> = new WeakMap();

/** Notes the URNs of a provider of ours, whose `schemaFor` answers at once. */
export function withUrns<Provider extends SchemaProvider>(
  provider: Provider,
  urns: readonly string[],
): Provider {
  listed.set(provider, urns);
  return provider;
}

/** The URNs of a provider of ours; none for another. */
export function urnsOf(provider: SchemaProvider): readonly string[] {
  return listed.get(provider) ?? [];
}

/** Says why no message would match a URN; undefined for a good one. */
export function slipOfUrn(urn: string): string | undefined {
  const inside = /^urn:.*[\s\u200b-\u200f\u2060]/is.test(urn) ? "has a space" : undefined;
  const slip = urn === "" ? "is empty" : slipOf(urn) ?? inside;
  return slip && `the URN '${visible(urn)}' ${slip}`;
}

/** Throws `invalid_option`. */
export function refuse(what: string, why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use ${what}: ${why}`);
}

/**
 * Reads a schema.
 *
 * @param schema The schema, or its JSON text.
 * @param name What it is called in an error.
 * @returns The schema.
 * @throws {BabelQueueError} `invalid_option` when it is no JSON object.
 */
export function schemaOf(schema: unknown, name: string): JsonSchema {
  const no: (why: string) => never = (why) => refuse(`the schema of ${name}`, why);
  const read = typeof schema === "string" ? readJsonFile(schema, no) : schema;
  if (!isObject(read)) no("it is not a JSON object");
  if (isValidator(read) || isValidator(read["schema"])) {
    no(
      "it is a validator or a definition, not a JSON Schema; use definitionProvider. " +
        "For one schema, write await definitionProvider([definition]).schemaFor(definition.urn)",
    );
  }
  if (typeof schema === "string" && losesName(MARK, schema, read)) {
    no(`an object in it has a duplicate key, so a mark '${MARK}' is lost`);
  }
  return read;
}

/** What `z.toJSONSchema` returns has a hidden `~standard` too. */
function isValidator(value: unknown): boolean {
  if (!isObject(value) || !("~standard" in value)) return false;
  const { propertyIsEnumerable } = Object.prototype;
  return typeof value["parse"] === "function" || propertyIsEnumerable.call(value, "~standard");
}

/** Returns true when a name of a JSON text is missing in its value: of two members with one name, the last counts. */
export function losesName(name: string, text: string, value: unknown): boolean {
  const count = (json: string): number => json.split(`"${name}"`).length;
  return count(text) > count(JSON.stringify(value));
}

/**
 * Asks a provider for a schema.
 *
 * @returns The schema; undefined when the URN has none.
 * @throws what the provider throws, noted as an outage.
 */
export async function lookUp(
  provider: SchemaProvider,
  urn: string,
): Promise<JsonSchema | undefined> {
  try {
    const schema = await provider.schemaFor(urn) ?? undefined;
    return schema === undefined ? undefined : schemaOf(schema, `'${urn}'`);
  } catch (error) {
    throw outage(error, `get the schema of '${urn}'`);
  }
}
