/**
 * Converts between JSON Schema and message _definitions_. A definition pairs a URN with a Standard
 * Schema, the validator interface that zod, valibot and arktype share.
 *
 * `standardSchema` wraps a JSON Schema for use in a definition. `jsonSchemaOf`, `registryFiles` and
 * `definitionProvider` go the other way, and preserve _marks_: the `x-gdpr-sensitive` keywords that
 * select the fields to encrypt.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { catchRejection } from "../../core/thrown.ts";
import {
  isDefinition,
  type MessageDefinition,
  type StandardSchema,
} from "../../runtime/api/message.ts";
import { callable, checkOptions } from "../../internal/util/option_checks.ts";
import { isObject, type JsonSchema, validateSchema } from "./json_schema.ts";
import { exportWithMarks, type LibraryExport } from "./library_export.ts";
import { foreignMarks, markFaults, ROOT_MARK_ADVICE, type UnfollowedMark } from "./mark_faults.ts";
import { MARK, MarkGraph } from "./marks.ts";
import type { SchemaOptions } from "./options.ts";
import { simplifySchema } from "./plain_schema.ts";
import { mapProvider, parseSchema, type SchemaProvider } from "./provider.ts";
import { uncheckedWarning } from "./unchecked.ts";

/** A Standard Schema that can export itself as JSON Schema (Standard JSON Schema, version 1). */
export interface StandardJsonSchema<Input = unknown, Output = Input>
  extends StandardSchema<Input, Output> {
  /** The properties that the standard defines. */
  readonly "~standard": StandardSchema<Input, Output>["~standard"] & {
    readonly jsonSchema: {
      /** Returns the schema of the validator's input, in the JSON Schema version `target`. */
      input(options: { readonly target: string }): Record<string, unknown>;
      /** Returns the schema of the validator's output, in the JSON Schema version `target`. */
      output(options: { readonly target: string }): Record<string, unknown>;
    };
  };
}

/**
 * Wraps a JSON Schema as a Standard Schema that validates with {@linkcode validateSchema}. You
 * supply the type: write it by hand, or let {@linkcode contractsModule} generate the type and
 * the definition.
 *
 * @param schema The JSON Schema.
 * @param options Where to send the warning about rules that the validator ignores.
 * @returns The Standard Schema, which can also export the original JSON Schema.
 * @throws {BabelQueueError} `invalid_option` if the schema is not an object.
 *
 * @example A definition from a schema
 * ```ts
 * import { defineMessage } from "@bq/core";
 * import { jsonSchemaOf, standardSchema } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const schema = {
 *   type: "object",
 *   required: ["order_id"],
 *   properties: { order_id: { type: "integer" } },
 * };
 * const OrderCreated = defineMessage(
 *   "urn:babel:orders:created",
 *   standardSchema<{ order_id: number }>(schema),
 * );
 * assert.deepEqual(jsonSchemaOf(OrderCreated), schema);
 * ```
 */
export function standardSchema<Data>(
  schema: JsonSchema,
  options: SchemaOptions = {},
): StandardJsonSchema<Data, Data> {
  const parsed = parseSchema(schema, "a definition");
  const { onWarning = console.warn } = checkOptions(options, { onWarning: callable });
  const { title } = parsed;
  const warning = uncheckedWarning(
    parsed,
    typeof title === "string" ? `'${title}'` : "a definition",
  );
  if (warning !== undefined) catchRejection("standardSchema onWarning", onWarning(warning));
  const clone = (): Record<string, unknown> => structuredClone(parsed) as Record<string, unknown>;
  return {
    "~standard": {
      version: 1,
      vendor: "babelqueue",
      validate(value) {
        const violation = validateSchema(parsed, value);
        if (violation === null) return { value: value as Data };
        const [path = "", message = ""] = splitViolation(violation);
        return { issues: [{ message, path: path === "<root>" ? [] : [path] }] };
      },
      jsonSchema: { input: clone, output: clone },
    },
  };
}

/** Splits `<path>: <reason>` at the last colon, because only the path can contain colons. */
function splitViolation(violation: string): readonly string[] {
  const colonIndex = violation.lastIndexOf(": ");
  return [violation.slice(0, colonIndex), violation.slice(colonIndex + 2)];
}

/**
 * Returns the JSON Schema (draft-07) of a definition's payload, as it is on the wire.
 *
 * References are inlined, because no SDK's validator follows them. An `x-gdpr-sensitive` mark on
 * one alternative, such as the string of a nullable string, marks the whole field. So does a mark
 * at the end of a pipe or a codec. Parts of a zod or valibot schema that JSON Schema cannot
 * express, such as a date, are omitted. The schema describes the data before defaults and
 * transforms, so a length is counted before a `trim`.
 *
 * @param definition A definition whose schema can export JSON Schema (zod, valibot, arktype).
 * @returns The schema, for use in a registry or a provider.
 * @throws {BabelQueueError} `unsupported` if the schema has no JSON Schema export or cannot be
 *   converted, or has over 250,000 subschemas once it is inlined; `invalid_option` if a mark is
 *   misspelt, can get lost, or is where other SDKs cannot find it.
 *
 * @example
 * ```ts
 * import { defineMessage } from "@bq/core";
 * import { jsonSchemaOf } from "@bq/core/schema";
 * import { z } from "zod";
 * import assert from "node:assert/strict";
 *
 * const UserCreated = defineMessage(
 *   "urn:babel:users:created",
 *   z.object({ email: z.string().meta({ "x-gdpr-sensitive": "contact" }) }),
 * );
 * assert.deepEqual(jsonSchemaOf(UserCreated)["properties"], {
 *   email: { type: "string", "x-gdpr-sensitive": "contact" },
 * });
 * ```
 */
export function jsonSchemaOf(definition: MessageDefinition<unknown, unknown>): JsonSchema {
  const { exported, equivalent } = exportDefinition(definition);
  const schema = simplifySchema(exported) ?? refuseLargeSchema(definition.urn);
  const unfollowedMark = findUnfollowedMark(schema);
  if (unfollowedMark === undefined) return schema;
  const alternative = equivalent && simplifySchema(equivalent);
  if (alternative && findUnfollowedMark(alternative) === undefined) return alternative;
  const { path, keyword, atRoot } = unfollowedMark;
  const advice = atRoot ? ROOT_MARK_ADVICE : `mark the outer field that contains '${keyword}'`;
  refuseExport(
    definition.urn,
    `the '${MARK}' mark at '${path}' is nested under '${keyword}', where other SDKs cannot ` +
      `find it. To share the schema with other SDKs, ${advice}. If only this library needs the ` +
      "schema, use definitionProvider instead, which can find the mark",
  );
}

/** Finds a mark that is under a keyword that other SDKs do not follow, such as `anyOf`. */
function findUnfollowedMark(schema: JsonSchema): UnfollowedMark | undefined {
  return foreignMarks(new MarkGraph(schema)).find((mark) => mark.kind === "unfollowed");
}

const validatorsByExport: WeakMap<JsonSchema, StandardSchema> = new WeakMap();

/** Returns true if a provider's schema was exported from this validator, and so has all its marks. */
export function isExportOf(schema: JsonSchema, validator: StandardSchema): boolean {
  return validatorsByExport.get(schema) === validator;
}

function refuseExport(urn: string, why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot export the schema of '${urn}': ${why}`);
}

/**
 * Returns a definition's JSON Schema, with its references. `equivalent` is a second export that
 * marks no further fields, but may put its marks where other SDKs find them.
 */
function exportDefinition(
  definition: MessageDefinition<unknown, unknown>,
): { readonly exported: JsonSchema; readonly equivalent: JsonSchema | undefined } {
  if (!isDefinition(definition)) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot export a schema: the argument is not a definition from defineMessage",
    );
  }
  const { urn, schema } = definition;
  let result: LibraryExport;
  try {
    result = exportWithMarks(schema);
  } catch (cause) {
    throw new BabelQueueError(
      "unsupported",
      `Cannot export the schema of '${urn}': ${(cause as Error)?.message ?? cause}`,
      { cause },
    );
  }
  const { exported, equivalent, loss } = result;
  if (!isObject(exported)) {
    throw new BabelQueueError(
      "unsupported",
      `Cannot export the schema of '${urn}': the exported value is not a JSON Schema`,
    );
  }
  // A marked root or an unresolved reference matters only to a program that encrypts.
  for (const { kind, text } of markFaults(new MarkGraph(exported))) {
    if (kind === "misspelt" || kind === "misplaced") refuseExport(urn, text);
  }
  if (loss !== undefined) refuseExport(urn, loss);
  return { exported, equivalent };
}

function refuseLargeSchema(urn: string): never {
  throw new BabelQueueError(
    "unsupported",
    `Cannot export the schema of '${urn}': it is too large, because each reference is inlined ` +
      "once for every route to it. This happens if many models refer to each other. Give this " +
      "message its own flat schema",
  );
}

/**
 * Creates a provider from definitions, so that types, validation and encryption share one source.
 *
 * It finds the marks inside pipes and codecs too. If a transform renames a marked field, the pipe's
 * whole input is encrypted. If that pipe is the schema's root, or is not a zod pipe, the publish is
 * rejected instead.
 *
 * Mark a whole zod object with `.check(z.meta({ "x-gdpr-sensitive": true }))`. A mark from
 * `.meta()` is refused there, because methods such as `.extend()` drop it.
 *
 * @param definitions Definitions whose schemas can be exported as JSON Schema.
 * @returns The provider.
 * @throws {BabelQueueError} `unsupported` as for {@linkcode jsonSchemaOf}; `invalid_option` if a
 *   mark is misspelt, encrypts nothing or can get lost, or if one URN has two different schemas.
 *
 * @example Encrypt what a definition marks
 * ```ts
 * import { BabelQueue, defineMessage, memory } from "@bq/core";
 * import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
 * import { definitionProvider, schema } from "@bq/core/schema";
 * import { z } from "zod";
 *
 * const UserCreated = defineMessage(
 *   "urn:babel:users:created",
 *   z.object({ email: z.string().meta({ "x-gdpr-sensitive": "contact" }) }),
 * );
 * const schemas = definitionProvider([UserCreated]);
 * const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));
 * const bq = new BabelQueue(memory());
 * bq.use(schema(schemas)).use(gdpr({ schemas, cipher }));
 * await bq.publish(UserCreated, { email: "ada@example.com" });
 * await bq.close();
 * ```
 */
export function definitionProvider(
  definitions: readonly MessageDefinition<unknown, unknown>[],
): SchemaProvider {
  return createProvider(definitions, false);
}

function createProvider(
  definitions: readonly MessageDefinition<unknown, unknown>[],
  mayKeepReferences: boolean,
): SchemaProvider {
  const schemasByUrn = new Map<string, JsonSchema>();
  for (const definition of definitions) {
    const { exported } = exportDefinition(definition);
    const { urn } = definition;
    const schema = simplifySchema(exported) ??
      (mayKeepReferences ? exported : refuseLargeSchema(urn));
    const earlierSchema = schemasByUrn.get(urn);
    if (earlierSchema && JSON.stringify(earlierSchema) !== JSON.stringify(schema)) {
      refuseExport(urn, "another definition has the same URN but a different schema");
    }
    schemasByUrn.set(urn, schema);
    validatorsByExport.set(schema, definition.schema);
  }
  return mapProvider(Object.fromEntries(schemasByUrn));
}

/**
 * Wraps a list of definitions in a provider. Returns any other value unchanged.
 *
 * @param mayKeepReferences True if the caller follows references, and so can use a schema that is
 *   too large to inline.
 */
export function toProvider(
  schemas: SchemaProvider | readonly MessageDefinition<unknown, unknown>[],
  mayKeepReferences: boolean = false,
): SchemaProvider {
  return Array.isArray(schemas) && !("schemaFor" in schemas)
    ? createProvider(schemas, mayKeepReferences)
    : schemas as SchemaProvider;
}

/**
 * Generates a schema registry from definitions: `registry.json`, plus one schema file per URN for
 * the same folder. `directoryProvider` and the other BabelQueue tools read this format.
 *
 * @param definitions Definitions whose schemas can be exported as JSON Schema.
 * @returns The contents of each file, by file name.
 * @throws {BabelQueueError} the same errors as {@linkcode jsonSchemaOf}; `invalid_option` if two
 *   URNs map to the same file name, or a URN maps to `registry.json`.
 */
export function registryFiles(
  definitions: readonly MessageDefinition<unknown, unknown>[],
): ReadonlyMap<string, string> {
  const files = new Map<string, string>();
  const registryEntries: { urn: string; schema: string }[] = [];
  for (const definition of definitions) {
    const exported = jsonSchemaOf(definition);
    const { urn } = definition;
    const fileName = `${urn.replaceAll(/[^A-Za-z0-9_-]+/g, ".")}.json`;
    if (fileName === "registry.json") {
      refuseExport(urn, "its file would overwrite the index 'registry.json'; use another URN");
    }
    if (files.has(fileName)) {
      refuseExport(urn, `another definition already uses the file name '${fileName}'`);
    }
    files.set(fileName, formatJsonFile(exported));
    registryEntries.push({ urn, schema: fileName });
  }
  return new Map([["registry.json", formatJsonFile({ schemas: registryEntries })], ...files]);
}

function formatJsonFile(value: unknown): string {
  return `${JSON.stringify(value, null, 2)}\n`;
}
