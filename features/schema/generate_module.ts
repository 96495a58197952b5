/**
 * Generates TypeScript source from JSON Schemas: a payload type and a message definition per URN.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import { assertNotTooDeep } from "./depth.ts";
import { isObject, type JsonSchema, type TypeName, typesOf } from "./json_schema.ts";
import { markOf } from "./marks.ts";
import { parseSchema, refuse } from "./provider.ts";

/**
 * Generates a TypeScript module with a message definition for each URN. Each definition is typed
 * from its schema and checked by {@linkcode validateSchema}. The types cover only the keywords that
 * the validator checks; everything else is `unknown`.
 *
 * @param schemas The schemas by URN, in output order.
 * @returns The module's source. It embeds the schemas, so it needs no other files at run time.
 * @throws {BabelQueueError} `invalid_option` if two URNs map to the same identifier, a URN yields
 *   no identifier, or a schema is not an object, is nested too deeply or contains itself.
 *
 * @example
 * ```ts
 * import { contractsModule } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const source = contractsModule({
 *   "urn:babel:orders:created": {
 *     type: "object",
 *     required: ["order_id"],
 *     properties: { order_id: { type: "integer" } },
 *     additionalProperties: false,
 *   },
 * });
 * assert.match(source, /export type OrdersCreated = \{\n {2}readonly order_id: number;\n\};/);
 * assert.match(source, /export const OrdersCreated: MessageDefinition<OrdersCreated>/);
 * ```
 */
export function contractsModule(schemas: Readonly<Record<string, JsonSchema>>): string {
  const urnsByName = new Map<string, string>();
  // If a message has the name of the imported type, use an alias. No message's name contains `_`.
  const needsAlias = Object.keys(schemas).map(urnToIdentifier).includes("MessageDefinition");
  const definitionType = needsAlias ? "Message_Definition" : "MessageDefinition";
  const typeImport = needsAlias ? `MessageDefinition as ${definitionType}` : definitionType;
  const declarations = Object.entries(schemas).map(([urn, rawSchema]) => {
    const schema = parseSchema(rawSchema, `'${urn}'`);
    assertCanEmbed(schema, `the schema of '${urn}'`);
    const name = urnToIdentifier(urn);
    const conflictingUrn = urnsByName.get(name);
    if (name === "" || conflictingUrn !== undefined) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot generate a contract for '${urn}': ${
          name === ""
            ? "no identifier can be derived from the URN"
            : `its identifier '${name}' is already used by '${conflictingUrn}'`
        }`,
      );
    }
    urnsByName.set(name, urn);
    return `/** Payload of \`${escapeComment(urn)}\`. */
export type ${name} = ${renderType(schema, "")};

/** The message \`${escapeComment(urn)}\`. */
export const ${name}: ${definitionType}<${name}> = defineMessage(
  ${JSON.stringify(urn)},
  standardSchema<${name}>(${renderLiteral(schema, "  ")}),
);
`;
  });
  return `// deno-fmt-ignore-file
/**
 * The messages of a registry, written by \`contractsModule\` of \`@bq/core/schema\`. Change the registry instead.
 *
 * @module
 */

import { defineMessage, type ${typeImport} } from "@bq/core";
import { standardSchema } from "@bq/core/schema";

${declarations.join("\n")}`;
}

/** Checks the depth again as JSON, because the module repeats a shared object in every place. */
function assertCanEmbed(schema: JsonSchema, what: string): void {
  const json = orUndefined(() => JSON.stringify(schema)) ??
    refuse(what, "it cannot be written as JSON; if it contains itself, use $ref instead");
  assertNotTooDeep(JSON.parse(json), what);
}

/** Turns `urn:babel:orders:created` into `OrdersCreated`. Returns `""` if there are no words. */
function urnToIdentifier(urn: string): string {
  const words = urn.replace(/^urn:[^:]*:/i, "").match(/[A-Za-z0-9]+/g) ?? [];
  const name = words.map((word) => word.charAt(0).toUpperCase() + word.slice(1)).join("");
  return /^[A-Za-z]/.test(name) ? name : name && `Message${name}`;
}

/** Renders the TypeScript type of the values that the validator accepts for `schema`. */
function renderType(schema: unknown, indent: string): string {
  if (!isObject(schema)) return "unknown";
  if (Object.hasOwn(schema, "const")) return renderLiteralUnion([schema["const"]]);
  if (Array.isArray(schema["enum"])) return renderLiteralUnion(schema["enum"]);
  const types = new Set(typesOf(schema).map((name) => renderSingleType(name, schema, indent)));
  return [...types].join(" | ") || "unknown";
}

function renderSingleType(typeName: TypeName, schema: JsonSchema, indent: string): string {
  switch (typeName) {
    case "string":
    case "boolean":
    case "null":
      return typeName;
    case "integer":
    case "number":
      return "number";
    case "array": {
      const { items } = schema;
      return `readonly ${isObject(items) ? parenthesize(renderType(items, indent)) : "unknown"}[]`;
    }
    case "object":
      return renderObjectType(schema, indent);
  }
}

/** Renders a union of literal types, or `unknown` if any value is not a JSON primitive. */
function renderLiteralUnion(values: readonly unknown[]): string {
  const areAllPrimitive = values.every((value) =>
    value === null || ["string", "number", "boolean"].includes(typeof value)
  );
  if (!areAllPrimitive) return "unknown";
  return values.map((value) => JSON.stringify(value)).join(" | ") || "never";
}

/** Parenthesizes a union or a readonly array type, so that `[]` can be appended to it. */
function parenthesize(type: string): string {
  // An object type has each field on its own line, so a top-level `|` is on the first or last line.
  return /^readonly |^.* \| | \| .*$/.test(type) ? `(${type})` : type;
}

function renderObjectType(schema: JsonSchema, indent: string): string {
  const properties = isObject(schema["properties"]) ? schema["properties"] : {};
  const requiredNames = new Set(Array.isArray(schema["required"]) ? schema["required"] : []);
  const innerIndent = `${indent}  `;
  const fieldNames = new Set([...Object.keys(properties), ...requiredNames]);
  const lines = [...fieldNames].filter((name) => typeof name === "string").map((name) => {
    const fieldSchema = Object.hasOwn(properties, name) ? properties[name] : undefined;
    const optionalSuffix = requiredNames.has(name) ? "" : "?";
    const key = /^[A-Za-z_$][\w$]*$/.test(name) ? name : JSON.stringify(name);
    return `${
      renderFieldDoc(fieldSchema, innerIndent)
    }${innerIndent}readonly ${key}${optionalSuffix}: ${renderType(fieldSchema, innerIndent)};\n`;
  });
  if (schema["additionalProperties"] !== false) {
    lines.push(`${innerIndent}readonly [name: string]: unknown;\n`);
  } else if (lines.length === 0) return "{ readonly [name: string]: never }";
  return `{\n${lines.join("")}${indent}}`;
}

function renderFieldDoc(schema: unknown, indent: string): string {
  if (!isObject(schema)) return "";
  const { description } = schema;
  // `markOf` returns the category of personal data, `""` if it has none, or `null` for other data.
  const category = markOf(schema);
  const sentences = [
    typeof description === "string" ? description : "",
    category === null ? "" : `Personal${category && ` (${category})`}: encrypted by \`gdpr\`.`,
  ].filter((text) => text !== "");
  return sentences.length === 0 ? "" : `${indent}/** ${escapeComment(sentences.join(" "))} */\n`;
}

/** Makes text safe for a one-line comment. A zero-width space splits any comment terminator. */
function escapeComment(text: string): string {
  return text.replaceAll(/\s+/g, " ").replaceAll("*/", "*\u200b/");
}

/** Renders a value as source. `__proto__` gets a computed key, so it stays an ordinary property. */
function renderLiteral(value: unknown, indent: string): string {
  const innerIndent = `${indent}  `;
  if (Array.isArray(value)) {
    return value.length === 0
      ? "[]"
      : `[${value.map((item) => renderLiteral(item, innerIndent)).join(", ")}]`;
  }
  if (!isObject(value)) return JSON.stringify(value) ?? "undefined";
  const lines = Object.entries(value).map(([name, item]) => {
    const key = name === "__proto__" ? '["__proto__"]' : JSON.stringify(name);
    return `${innerIndent}${key}: ${renderLiteral(item, innerIndent)},\n`;
  });
  return lines.length === 0 ? "{}" : `{\n${lines.join("")}${indent}}`;
}
