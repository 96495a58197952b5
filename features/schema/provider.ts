/**
 * Defines the _provider_, which looks up the JSON Schema for a URN (message type), along with an
 * in-memory provider and the input checks that all providers share.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { readJsonFile } from "../../internal/util/text_file.ts";
import { escapeInvisible, slipOf } from "../../internal/util/typed_text.ts";
import { assertNotTooDeep } from "./depth.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { MARK } from "./marks.ts";
import { tagAsOutage } from "../../runtime/delivery/outage.ts";

/** Provides the schema of each URN. */
// The specification shared by all SDKs requires only `schemaFor`. Contract: C288.
export interface SchemaProvider {
  /** The URNs that have a schema, if the provider can list them. */
  readonly urns?: readonly string[];
  /**
   * Looks up a schema. An error counts as a provider outage: the worker backs off without using up
   * an attempt. To fail only the current message, throw a `NonRetriableError`.
   *
   * @param urn The message's URN.
   * @returns The schema, or `undefined` if there is none, in which case any data is accepted.
   */
  schemaFor(urn: string): JsonSchema | undefined | Promise<JsonSchema | undefined>;
}

/**
 * Creates a provider for the `schema` and `gdpr` plugins from an object that maps URNs to schemas.
 *
 * @param schemas The schemas by URN, each an object or its JSON text.
 * @returns The provider.
 * @throws {BabelQueueError} `invalid_option` for a schema that is not a JSON object, and for a URN
 *   that looks mistyped, such as one that is empty or ends with a space or a quote.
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
  // Reject an iterable such as a `Map`, whose entries `Object.entries` would not see.
  if (!isObject(schemas) || Symbol.iterator in schemas) {
    refuse("the schemas", "they must be a plain object with a schema for each URN");
  }
  const schemasByUrn = new Map(
    Object.entries(schemas).map(([urn, schema]) => {
      const typo = describeUrnTypo(urn);
      if (typo !== undefined) refuse("the schemas", typo);
      return [urn, parseSchema(schema, `'${urn}'`)];
    }),
  );
  const urns = [...schemasByUrn.keys()];
  return registerUrns({ urns, schemaFor: (urn: string) => schemasByUrn.get(urn) }, urns);
}

const urnsByProvider: WeakMap<SchemaProvider, readonly string[]> = new WeakMap();

/** Records the URNs of a built-in provider, whose `schemaFor` is known to be synchronous. */
export function registerUrns<Provider extends SchemaProvider>(
  provider: Provider,
  urns: readonly string[],
): Provider {
  urnsByProvider.set(provider, urns);
  return provider;
}

/** Returns the URNs of a built-in provider, or `undefined` for a custom provider. */
export function builtInUrns(provider: SchemaProvider): readonly string[] | undefined {
  return urnsByProvider.get(provider);
}

/** Describes a typo, such as a stray space, that would keep a URN from matching any message. */
export function describeUrnTypo(urn: string): string | undefined {
  // The ranges are invisible characters. `slipOf` finds stray characters, but allows inner spaces.
  const innerSpaceTypo = /^urn:.*[\s\u200b-\u200f\u2060]/is.test(urn) ? "has a space" : undefined;
  const typo = urn === "" ? "is empty" : slipOf(urn) ?? innerSpaceTypo;
  return typo && `the URN '${escapeInvisible(urn)}' ${typo}`;
}

export function refuse(what: string, why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use ${what}: ${why}`);
}

/**
 * Parses a schema if it is JSON text, and rejects common mistakes, such as passing a zod schema.
 *
 * @param label How to refer to the schema in an error message.
 * @throws {BabelQueueError} `invalid_option` if the schema is not a JSON object, is a validator or
 *   a message definition, or has lost an encryption mark to a duplicate key.
 */
export function parseSchema(schema: unknown, label: string): JsonSchema {
  const fail: (why: string) => never = (why) => refuse(`the schema of ${label}`, why);
  const parsed = typeof schema === "string" ? readJsonFile(schema, fail) : schema;
  if (!isObject(parsed)) fail("it is not a JSON object");
  if (isValidator(parsed) || isValidator(parsed["schema"])) {
    fail(
      "it is a validator or a message definition, not a JSON Schema. Pass message definitions " +
        "to definitionProvider instead. To get one definition's JSON Schema, use await " +
        "definitionProvider([definition]).schemaFor(definition.urn)",
    );
  }
  assertNotTooDeep(parsed, `the schema of ${label}`);
  if (typeof schema === "string" && hasLostKey(MARK, schema, parsed)) {
    fail(`a JSON object has a duplicate key, so an '${MARK}' mark would be lost`);
  }
  return parsed;
}

/**
 * Detects a library's validator. Having `~standard` is not enough, because the plain JSON Schema
 * that `z.toJSONSchema` returns also has it, as a non-enumerable property.
 */
function isValidator(value: unknown): boolean {
  if (!isObject(value) || !("~standard" in value)) return false;
  const { propertyIsEnumerable } = Object.prototype;
  return typeof value["parse"] === "function" || propertyIsEnumerable.call(value, "~standard");
}

/**
 * Returns true if `key` occurs more often in the JSON `text` than in its `parsed` value. This
 * detects duplicate keys, of which parsing keeps only the last.
 */
export function hasLostKey(key: string, text: string, parsed: unknown): boolean {
  const countOccurrences = (json: string): number => json.split(`"${key}"`).length;
  return countOccurrences(text) > countOccurrences(JSON.stringify(parsed));
}

/**
 * Fetches and checks a URN's schema. Returns `undefined` if the URN has none.
 *
 * @throws the provider's error, tagged as an outage so that the message loses no attempt.
 */
export async function fetchSchema(
  provider: SchemaProvider,
  urn: string,
): Promise<JsonSchema | undefined> {
  try {
    const schema = await provider.schemaFor(urn) ?? undefined;
    return schema === undefined ? undefined : parseSchema(schema, `'${urn}'`);
  } catch (error) {
    throw tagAsOutage(error, `get the schema of '${urn}'`);
  }
}
