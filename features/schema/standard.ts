/**
 * Standard Schema and JSON Schema: a definition becomes the schema of a registry, and the schema of a registry
 * types a definition.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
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
import { plainSchema } from "./plain_schema.ts";
import { mapProvider, schemaOf, type SchemaProvider } from "./provider.ts";
import { uncheckedWarning } from "./unchecked.ts";

/** A Standard Schema that also offers its JSON Schema, by the specification Standard JSON Schema, version 1. */
export interface StandardJsonSchema<Input = unknown, Output = Input>
  extends StandardSchema<Input, Output> {
  /** The standard's own properties. */
  readonly "~standard": StandardSchema<Input, Output>["~standard"] & {
    readonly jsonSchema: {
      /** The schema of what is validated, in a version of JSON Schema. */
      input(options: { readonly target: string }): Record<string, unknown>;
      /** The schema of what validation returns, in a version of JSON Schema. */
      output(options: { readonly target: string }): Record<string, unknown>;
    };
  };
}

/**
 * Creates a Standard Schema of a JSON Schema, checked by the contract's validator. You supply the
 * type: write it by hand, or let {@linkcode contractsModule} write both.
 *
 * @param schema The schema.
 * @param options Where the warning of rules that are not checked goes.
 * @returns The Standard Schema; it also offers the JSON Schema it was made from.
 * @throws {BabelQueueError} `invalid_option` when the schema is not an object.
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
  const known = schemaOf(schema, "a definition");
  const { onWarning = console.warn } = checkOptions(options, { onWarning: callable });
  const { title } = known;
  const warning = uncheckedWarning(
    known,
    typeof title === "string" ? `'${title}'` : "a definition",
  );
  if (warning !== undefined) onWarning(warning);
  const copy = (): Record<string, unknown> => structuredClone(known) as Record<string, unknown>;
  return {
    "~standard": {
      version: 1,
      vendor: "babelqueue",
      validate(value) {
        const violation = validateSchema(known, value);
        if (violation === null) return { value: value as Data };
        const [path = "", message = ""] = splitLast(violation);
        return { issues: [{ message, path: path === "<root>" ? [] : [path] }] };
      },
      jsonSchema: { input: copy, output: copy },
    },
  };
}

/** Path and reason; a reason holds no colon. */
function splitLast(violation: string): readonly string[] {
  const at = violation.lastIndexOf(": ");
  return [violation.slice(0, at), violation.slice(at + 2)];
}

/**
 * Returns the JSON Schema (draft-07) of a definition's payload, as it is on the wire. References
 * are replaced by their targets, since no SDK follows them. A mark `x-gdpr-sensitive` on an
 * alternative, such as the string of a nullable string, marks the field itself. So does a mark at
 * the end of a pipe or a codec. What JSON Schema cannot express in zod or valibot, such as a date,
 * is left out.
 *
 * @param definition A definition whose schema offers its JSON Schema, as zod, valibot and arktype do.
 * @returns The schema, for a registry or a provider.
 * @throws {BabelQueueError} `unsupported` when the schema offers none, or cannot be converted;
 *   `invalid_option` when a mark is misspelt or is where other SDKs do not find it, so that its
 *   field would stay unencrypted.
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
  const forms = exportOf(definition);
  const portable = forms.find((schema) => unfollowedMark(schema) === undefined);
  if (portable !== undefined) return portable;
  const { path, keyword, atRoot } = unfollowedMark(forms[0])!;
  refuseExport(
    definition.urn,
    `a mark '${MARK}' at '${path}' is behind '${keyword}', where other SDKs do not find it; ` +
      `${
        atRoot ? ROOT_MARK_ADVICE : "mark the outer field"
      }, or use definitionProvider, which follows it`,
  );
}

function unfollowedMark(schema: JsonSchema): UnfollowedMark | undefined {
  return foreignMarks(new MarkGraph(schema)).find((mark) => mark.kind === "unfollowed");
}

const losses: WeakMap<JsonSchema, string> = new WeakMap();

/** Says which marks of its definition an exported schema lacks, and names the cure. */
export function lostMarksOf(schema: JsonSchema): string | undefined {
  return losses.get(schema);
}

function refuseExport(urn: string, why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot export the schema of '${urn}': ${why}`);
}

/** Returns the schema of a definition, followed by any other form of it that marks the same fields. */
function exportOf(definition: MessageDefinition<unknown, unknown>): [JsonSchema, ...JsonSchema[]] {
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
  // The other faults matter only to a program that encrypts.
  for (const { kind, text } of markFaults(new MarkGraph(exported))) {
    if (kind === "misspelt" || kind === "misplaced") refuseExport(urn, text);
  }
  const plain = plainSchema(exported);
  if (loss !== undefined) losses.set(plain, loss);
  return equivalent === undefined ? [plain] : [plain, plainSchema(equivalent)];
}

/**
 * A provider over definitions, so that types, validation and encryption share one source.
 *
 * @param definitions Definitions whose schemas offer their JSON Schema.
 * @returns The provider.
 * @throws {BabelQueueError} `unsupported` as {@linkcode jsonSchemaOf}; `invalid_option` for a mark that is misspelt
 * or encrypts nothing, and for two different schemas of one URN.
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
  const schemas = new Map<string, JsonSchema>();
  for (const definition of definitions) {
    const [schema] = exportOf(definition);
    const { urn } = definition;
    if (JSON.stringify(schemas.get(urn) ?? schema) !== JSON.stringify(schema)) {
      refuseExport(urn, "another definition has this URN and another schema");
    }
    schemas.set(urn, schema);
  }
  return mapProvider(Object.fromEntries(schemas));
}

/** The provider of a list of definitions. Anything else is returned as it is. */
export function providerOf(
  schemas: SchemaProvider | readonly MessageDefinition<unknown, unknown>[],
): SchemaProvider {
  return Array.isArray(schemas) && !("schemaFor" in schemas)
    ? definitionProvider(schemas)
    : schemas as SchemaProvider;
}

/**
 * The files of a registry for definitions: `registry.json`, and one file per schema beside it.
 *
 * @param definitions Definitions whose schemas offer their JSON Schema.
 * @returns The text of each file, by name; `directoryProvider` and the tools of the contract read them.
 * @throws {BabelQueueError} as {@linkcode jsonSchemaOf}; `invalid_option` when two URNs need one file name.
 */
export function registryFiles(
  definitions: readonly MessageDefinition<unknown, unknown>[],
): ReadonlyMap<string, string> {
  const files = new Map<string, string>();
  const schemas: { urn: string; schema: string }[] = [];
  for (const definition of definitions) {
    const exported = jsonSchemaOf(definition);
    const { urn } = definition;
    const schema = `${urn.replaceAll(/[^A-Za-z0-9_-]+/g, ".")}.json`;
    if (files.has(schema)) refuseExport(urn, `another one is in '${schema}' already`);
    files.set(schema, textOf(exported));
    schemas.push({ urn, schema });
  }
  return new Map([["registry.json", textOf({ schemas })], ...files]);
}

function textOf(value: unknown): string {
  return `${JSON.stringify(value, null, 2)}\n`;
}
