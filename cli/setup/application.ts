/**
 * Validates, encrypts and decrypts message data as the user's application would, using the
 * definitions, schemas, cipher and plugins in `bq.config.ts`.
 *
 * @module
 */

import { Once } from "@bq/core/transport";
import type { JsonObject, MessageDefinition, Middleware, Plugin } from "@bq/core";
import { gdpr } from "@bq/core/gdpr";
import { validateFittingIntegers } from "@bq/core/operations";
import { schema, type SchemaProvider } from "@bq/core/schema";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { restoreLiterals } from "../text/exact_numbers.ts";
import { maskEncrypted, type Reveal } from "../text/secrets.ts";
import { isGdprPlugin, keepLiterals, withDecrypted } from "./encryption.ts";
import type { Session } from "./session.ts";

/** The config's `schemas`, and the plugin that the CLI creates to validate against them. */
interface ConfiguredSchemas {
  readonly provider: SchemaProvider;
  readonly plugin: Plugin;
}

/** The application's validation and encryption rules. Create it with {@linkcode loadApplication}. */
export class Application {
  /**
   * The plugins to publish with, in order: the one that validates against the config's `schemas`,
   * the config's own `plugins`, and the one that encrypts with its `cipher`.
   */
  readonly plugins: readonly (Plugin | Middleware)[];
  /** The plugins that encrypt: the config's own, or the one for its `cipher`. */
  readonly gdprPlugins: readonly Plugin[];
  readonly #definitions: readonly MessageDefinition<unknown, unknown>[];
  readonly #schemas: ConfiguredSchemas | undefined;

  constructor(
    plugins: readonly (Plugin | Middleware)[],
    definitions: readonly MessageDefinition<unknown, unknown>[],
    schemas?: ConfiguredSchemas,
  ) {
    this.#schemas = schemas;
    this.plugins = plugins;
    this.#definitions = definitions;
    this.gdprPlugins = pluginsNamed(plugins, "gdpr");
  }

  definitionOf(urn: string): MessageDefinition<unknown, unknown> | undefined {
    return this.#definitions.find((definition) => definition.urn === urn);
  }

  /** Returns the queue that the URN's definition names, if any. */
  queueOf(urn: string): string | undefined {
    return this.definitionOf(urn)?.queue;
  }

  /**
   * Returns true if `check` has any rule for this URN. A user's plugin with a `check` hook counts
   * as a rule for every URN, because a plugin does not declare which URNs it validates.
   */
  async validates(urn: string): Promise<boolean> {
    const hasUserCheckHook = this.plugins.some((plugin) =>
      plugin !== this.#schemas?.plugin && typeof plugin !== "function" && plugin.check !== undefined
    );
    if (hasUserCheckHook || this.definitionOf(urn) !== undefined) return true;
    const urnSchema = await this.#schemas?.provider.schemaFor(urn);
    return urnSchema !== undefined && urnSchema !== null;
  }

  /**
   * Throws unless the URN's definition and every plugin accept the unencrypted data. Returns the
   * accepted data: as in a worker, a long integer has the type that the definition wants, if both
   * types print alike.
   */
  async check<Data>(urn: string, data: Data): Promise<Data> {
    const definition = this.definitionOf(urn);
    if (definition !== undefined) {
      // The fitted integers are in the schema's input, whereas the result is the schema's output.
      const standard = definition.schema["~standard"];
      const validate = (input: unknown) => standard.validate(data = input as Data);
      const schema = { "~standard": { ...standard, validate } };
      await validateFittingIntegers({ ...definition, schema }, data);
    }
    for (const plugin of this.plugins) {
      if (typeof plugin !== "function") await plugin.check?.(urn, data);
    }
    return data;
  }

  /**
   * Returns the plugins for one publish of the parsed form of `exact`. The application's plugins
   * see parsed numbers, and each number that they leave unchanged is sent with its literal.
   */
  pluginsToPublish(exact: JsonObject): (Plugin | Middleware)[] {
    const plugins = this.plugins.map((plugin): Plugin | Middleware => {
      if (typeof plugin === "function" || !plugin.publish) return plugin;
      if (plugin.name !== "gdpr" && !isGdprPlugin(plugin)) return plugin;
      return { ...plugin, publish: (ctx, next) => plugin.publish!(keepLiterals(ctx, exact), next) };
    });
    return [...plugins, {
      name: "number literals",
      publish: (message, next) => next({ data: restoreLiterals(message.data, exact) }),
    }];
  }
}

function pluginsNamed(plugins: readonly (Plugin | Middleware)[], name: string): Plugin[] {
  return plugins.filter((plugin): plugin is Plugin =>
    typeof plugin !== "function" && plugin.name === name
  );
}

export async function loadApplication(session: Session): Promise<Application> {
  const { definitions = [], schemas, cipher, plugins: userPlugins = [] } = await session.config();
  const onWarning = (message: string): void => session.out.problem("warning", message);
  const configuredSchemas = schemas && pluginsNamed(userPlugins, "schema").length === 0
    ? { provider: schemas, plugin: schema(schemas, { onWarning }) }
    : undefined;
  const plugins = configuredSchemas ? [configuredSchemas.plugin, ...userPlugins] : [...userPlugins];
  if (cipher !== undefined) {
    if (pluginsNamed(userPlugins, "gdpr").length > 0) {
      throw new UsageError(
        "Cannot use the config: it has both 'cipher' and the gdpr plugin; remove one of them",
      );
    }
    if (schemas === undefined && definitions.length === 0) {
      throw new UsageError(
        "Cannot use the config: 'cipher' needs 'schemas' or 'definitions' to specify which " +
          "fields to encrypt",
      );
    }
    plugins.push(gdpr({ schemas: schemas ?? definitions, cipher, onWarning }));
  }
  return new Application(plugins, definitions, configuredSchemas);
}

/**
 * Returns the function that prepares data for display. It masks encrypted fields, or decrypts them
 * with `--reveal`. Data that cannot be decrypted stays masked, and the exit code becomes 3.
 * `--reveal` also stops the output from redacting stored errors.
 */
export async function createRevealer(
  session: Session,
  reveal: boolean | undefined,
): Promise<Reveal> {
  if (!reveal) return ({ data }) => Promise.resolve(maskEncrypted(data));
  session.out.reveals = true;
  const { gdprPlugins } = await loadApplication(session);
  if (gdprPlugins.length === 0) {
    session.out.problem(
      "warning",
      "the config has no 'cipher', so --reveal shows data as it is stored",
    );
  }
  const seenErrors = new Once();
  return async ({ urn, data }) => {
    try {
      return data && await withDecrypted(gdprPlugins, urn, data, ({ exact }) => exact);
    } catch (error) {
      const { message } = error as Error;
      if (seenErrors.first(message)) session.out.problem("warning", message);
      session.exitCode = EXIT.partly;
      return maskEncrypted(data);
    }
  };
}
