/**
 * Finds the schemas in a config that _mark_ fields as personal data, whether or not a `gdpr` plugin
 * encrypts those fields.
 *
 * @module
 */

import type { MessageDefinition, Middleware, Plugin } from "@bq/core";
import { type Cipher, sensitivePaths } from "@bq/core/gdpr";
import { definitionProvider, type JsonSchema } from "@bq/core/schema";

/** The key under which a built-in plugin describes its part in encryption. It is not exported. */
const MARK_ROLE = Symbol.for("@bq/core/marks");

/** The roles of the plugins `gdpr`, `schema` and `allowUnencrypted`, in that order. */
interface MarkRole {
  readonly cipher?: Cipher;
  readonly markedSchemas?: ReadonlyMap<string, JsonSchema>;
  readonly allowedUrns?: ReadonlySet<string>;
}

/** Returns a plugin's part in encryption, which is empty for most plugins. */
export function markRoleOf(plugin: Plugin | Middleware | undefined): MarkRole {
  return (plugin as { [MARK_ROLE]?: MarkRole } | undefined)?.[MARK_ROLE] ?? {};
}

/**
 * Returns a URN's marked schemas from its definition and from the `schema` plugins, or none if the
 * URN is in `allowUnencrypted`. Run the plugins' checks first, because they read the schemas.
 */
export async function schemasWithKnownMarks(
  urn: string,
  plugins: readonly (Plugin | Middleware)[],
  definition: MessageDefinition<unknown, unknown> | undefined,
): Promise<JsonSchema[]> {
  const roles = plugins.map(markRoleOf);
  if (roles.some(({ allowedUrns }) => allowedUrns?.has(urn))) return [];
  const schemas = roles.map(({ markedSchemas }) => markedSchemas?.get(urn));
  if (definition !== undefined) schemas.push(await markedSchemaOf(definition));
  return schemas.filter((schema) => schema !== undefined);
}

/**
 * Returns a definition's JSON Schema if that has a mark. A definition need not have a JSON Schema,
 * for example if it comes from zod 3.
 */
async function markedSchemaOf(
  definition: MessageDefinition<unknown, unknown>,
): Promise<JsonSchema | undefined> {
  if (!exportsByDefinition.has(definition)) {
    const exportSchema = async (): Promise<JsonSchema | undefined> => {
      const schema = await definitionProvider([definition]).schemaFor(definition.urn);
      return schema && sensitivePaths(schema).length > 0 ? schema : undefined;
    };
    exportsByDefinition.set(definition, exportSchema().catch(() => undefined));
  }
  return await exportsByDefinition.get(definition);
}

const exportsByDefinition: WeakMap<object, Promise<JsonSchema | undefined>> = new WeakMap();
