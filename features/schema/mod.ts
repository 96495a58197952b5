/**
 * Validates message payloads against JSON Schemas. A _provider_ looks up the schema for each URN,
 * and the {@linkcode schema} plugin checks payloads when they are published and handled.
 *
 * @example Check data
 * ```ts
 * import { mapProvider, validate } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const schemas = mapProvider({
 *   "urn:babel:orders:created": {
 *     type: "object",
 *     required: ["order_id"],
 *     properties: { order_id: { type: "integer", minimum: 1 } },
 *     additionalProperties: false,
 *   },
 * });
 * await validate(schemas, "urn:babel:orders:created", { order_id: 1042 });
 * await assert.rejects(validate(schemas, "urn:babel:orders:created", { order_id: 0 }), {
 *   code: "invalid_payload",
 *   violation: "order_id: below_minimum",
 * });
 * ```
 *
 * @module
 */

export { check, validate, wrap } from "./check.ts";
export { contractsModule } from "./generate_module.ts";
export { directoryProvider, type RegistryProvider, schemaFile } from "./directory.ts";
export { type JsonSchema, validateSchema } from "./json_schema.ts";
export type { SchemaOptions } from "./options.ts";
export { schema } from "./plugin.ts";
export { mapProvider, type SchemaProvider } from "./provider.ts";
export {
  definitionProvider,
  jsonSchemaOf,
  registryFiles,
  type StandardJsonSchema,
  standardSchema,
} from "./standard.ts";
export type { StandardIssue, StandardResult } from "../../runtime/api/message.ts";
