/**
 * The plugin that checks every payload against the schema of its URN.
 *
 * @module
 */

import { InvalidPayloadError } from "../../core/errors.ts";
import { catchRejection, messageOf } from "../../core/thrown.ts";
import { markRole } from "../../runtime/api/marks.ts";
import type { MessageDefinition } from "../../runtime/api/message.ts";
import { markBuiltInMiddleware, type Plugin } from "../../runtime/api/plugin.ts";
import { callable, checkOptions } from "../../internal/util/option_checks.ts";
import { Checker } from "./check.ts";
import type { JsonSchema } from "./json_schema.ts";
import { toDependencyError } from "../../runtime/delivery/outage.ts";
import type { SchemaOptions } from "./options.ts";
import { builtInUrns, refuse, type SchemaProvider } from "./provider.ts";
import { toProvider } from "./standard.ts";

/**
 * Creates a plugin that validates a client's payloads, in unencrypted form, on publish and before
 * each handler. A URN without a schema is not validated.
 *
 * Publishing invalid data rejects with {@linkcode InvalidPayloadError}. A delivery with invalid
 * data is retried or dead-lettered like any other failure. If the provider itself fails, the worker
 * backs off without using up an attempt.
 *
 * If a schema marks a field with `x-gdpr-sensitive`, the client also needs a `gdpr` plugin that
 * marks that field, or `allowUnencrypted` for that URN.
 *
 * @param schemas A provider, or definitions whose schemas can be exported as JSON Schema.
 * @param options Where to send warnings.
 * @returns The plugin. Its position among the client's plugins does not matter.
 * @throws {BabelQueueError} `invalid_option` if the provider has no `schemaFor`. For definitions,
 *   the same errors as `definitionProvider`.
 *
 * @example Validate payloads
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { mapProvider, schema } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory());
 * bq.use(schema(mapProvider({
 *   "urn:babel:orders:created": { type: "object", required: ["order_id"] },
 * })));
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await assert.rejects(bq.publish("urn:babel:orders:created", {}), {
 *   violation: "order_id: missing_required",
 * });
 * await bq.close();
 * ```
 */
export function schema(
  schemas: SchemaProvider | readonly MessageDefinition<unknown, unknown>[],
  options: SchemaOptions = {},
): Plugin {
  const provider = toProvider(schemas);
  if (typeof provider?.schemaFor !== "function") {
    refuse(
      "the schema provider",
      "it has no schemaFor() method; wrap the schemas in mapProvider(), " +
        "or pass a list of message definitions",
    );
  }
  const { onWarning = console.warn } = checkOptions(options, {
    onWarning: callable,
  });
  const warn = (message: string): void => catchRejection("schema onWarning", onWarning(message));
  const checker = new Checker(provider, warn);
  // Warn at startup rather than at the first message. `builtInUrns` lists the URNs of built-in providers
  // only, whose `schemaFor` is synchronous.
  for (const urn of builtInUrns(provider) ?? []) {
    try {
      checker.inspect(urn, provider.schemaFor(urn) as JsonSchema);
    } catch (error) {
      warn(messageOf(error));
    }
  }
  return {
    name: "schema",
    // Lets the client refuse a marked message that no `gdpr` plugin would encrypt.
    ...markRole({ markedSchemas: checker.markedSchemas }),
    async check(urn, data) {
      const violation = await checker.check(urn, data);
      if (violation !== null) throw new InvalidPayloadError(urn, violation);
    },
    // If the provider failed, rethrow as a `DependencyError`, so that no attempt is used up.
    handle: markBuiltInMiddleware((_ctx, next) =>
      next().catch((error) => {
        throw toDependencyError(error);
      })
    ),
  };
}
