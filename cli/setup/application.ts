/**
 * Validates, encrypts and decrypts message data as the user's application would, using the
 * definitions, schemas, cipher and plugins in `bq.config.ts`.
 *
 * Encryption is done by the `gdpr` plugins, for the fields that a schema _marks_ as personal data.
 * To use them without a broker, this module calls their hooks in order, with a minimal context.
 *
 * @module
 */

import { Once } from "@bq/core/transport";
import {
  type HandlerContext,
  InvalidPayloadError,
  type JsonObject,
  type MessageDefinition,
  type Middleware,
  type Plugin,
  type PublishContext,
} from "@bq/core";
import { gdpr } from "@bq/core/gdpr";
import { schema, type SchemaProvider } from "@bq/core/schema";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { restoreLiterals, switchLongIntegers } from "../text/exact_numbers.ts";
import { maskEncrypted, type Reveal } from "../text/secrets.ts";
import {
  cipherOf,
  type Decryption,
  encryptLiterals,
  withDecryptedLiterals,
} from "./encrypted_numbers.ts";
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
  readonly #definitions: readonly MessageDefinition<unknown, unknown>[];
  readonly #gdprPlugins: readonly Plugin[];
  readonly #schemas: ConfiguredSchemas | undefined;

  constructor(
    plugins: readonly (Plugin | Middleware)[],
    definitions: readonly MessageDefinition<unknown, unknown>[],
    schemas?: ConfiguredSchemas,
  ) {
    this.#schemas = schemas;
    this.plugins = plugins;
    this.#definitions = definitions;
    this.#gdprPlugins = pluginsNamed(plugins, "gdpr");
  }

  /** True if the config has a `cipher` or a `gdpr` plugin of its own. */
  get encrypts(): boolean {
    return this.#gdprPlugins.length > 0;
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
    const issues = await findIssues(definition, data);
    if (issues.length > 0) {
      data = switchLongIntegers(data, issues.map(({ path }) => path)) as Data;
      const remaining = await findIssues(definition, data);
      if (remaining.length > 0) {
        // A switch can change a field's issue, so prefer the original one for that field.
        const [issue] = remaining;
        const { path, message } = issues.find(({ path }) => `${path}` === `${issue!.path}`) ??
          issue!;
        throw new InvalidPayloadError(urn, `${path.join(".") || "<root>"}: ${message}`);
      }
    }
    for (const plugin of this.plugins) {
      if (typeof plugin !== "function") await plugin.check?.(urn, data);
    }
    return data;
  }

  /** Returns the data decrypted, for display. */
  decrypt(urn: string, data: JsonObject): Promise<JsonObject> {
    return this.withDecrypted(urn, data, (_, withLiterals) => withLiterals());
  }

  /**
   * Returns the plugins for one publish of the parsed form of `exact`. The application's plugins
   * see parsed numbers, and each number that they leave unchanged is sent with its literal.
   */
  pluginsToPublish(exact: JsonObject): (Plugin | Middleware)[] {
    const plugins = this.plugins.map((plugin) =>
      typeof plugin === "function" ? plugin : withExactEncryption(plugin, exact)
    );
    return [...plugins, {
      name: "number literals",
      publish: (message, next) => next({ data: restoreLiterals(message.data, exact) }),
    }];
  }

  /**
   * Calls `usePlaintext` with the decrypted data. If it rejects, the decrypted values are removed
   * from the error, because validators quote the values that they refuse.
   *
   * @param usePlaintext Its `withLiterals` returns the same data with the number literals that the
   *   ciphertexts contain.
   */
  async withDecrypted<T>(
    urn: string,
    data: JsonObject,
    usePlaintext: (plaintext: JsonObject, withLiterals: () => Promise<JsonObject>) => Promise<T>,
  ): Promise<T> {
    const steps: Decryption[] = [];
    const redactors: ((error: unknown) => unknown)[] = [];
    // A hook gives `ctx.cleanErrors` a function that removes its decrypted values from an error.
    const cleanErrors = (redactor: (error: unknown) => unknown): number => redactors.push(redactor);
    let plaintext = data;
    try {
      for (const plugin of this.#gdprPlugins) {
        const input = plaintext;
        const ctx: unknown = { urn, data: input, cleanErrors };
        await plugin.handle?.(ctx as HandlerContext, (decrypted) => {
          plaintext = decrypted as JsonObject | undefined ?? input;
          return Promise.resolve();
        });
        steps.push({ input, output: plaintext, cipher: cipherOf(plugin) });
      }
      return await usePlaintext(plaintext, () => withDecryptedLiterals(data, steps));
    } catch (error) {
      throw redactors.reduce((redacted, redact) => redact(redacted), error);
    }
  }

  /** Throws unless the data can be stored as is: it is valid, and marked fields are encrypted. */
  checkStored(urn: string, data: JsonObject): Promise<void> {
    return this.withDecrypted(urn, data, async (plaintext) => {
      await this.check(urn, plaintext);
      const path = findUnencrypted(data, plaintext, await this.encrypt(urn, plaintext), "data");
      if (path === undefined) return;
      throw new Error(
        `${path} would be stored unencrypted; use 'bq dlq edit', which encrypts the field`,
      );
    });
  }

  /**
   * Returns the data with its marked fields encrypted, as a publish would send it.
   *
   * @param exact The data before it was parsed. The ciphertexts get its number literals.
   */
  async encrypt(urn: string, data: JsonObject, exact: JsonObject = data): Promise<JsonObject> {
    let encrypted = data;
    for (const plugin of this.#gdprPlugins) {
      const ctx = { urn, data: encrypted } as PublishContext;
      await withExactEncryption(plugin, exact).publish?.(ctx, (overrides) => {
        encrypted = overrides?.data ?? encrypted;
        return Promise.resolve("");
      });
    }
    return encrypted;
  }
}

async function findIssues(
  definition: MessageDefinition<unknown, unknown> | undefined,
  data: unknown,
): Promise<{ readonly path: string[]; readonly message: string }[]> {
  const issues = (await definition?.schema["~standard"].validate(data))?.issues ?? [];
  return issues.map(({ path = [], message }) => ({
    path: path.map((part) => String(typeof part === "object" ? part.key : part)),
    message,
  }));
}

/**
 * Makes a `gdpr` plugin encrypt the literals of `exact`. Other plugins are returned unchanged. The
 * cipher is called inside `next`, where a wrapper's choice of key, such as a customer's, applies.
 */
function withExactEncryption(plugin: Plugin, exact: JsonObject): Plugin {
  const cipher = cipherOf(plugin);
  if (cipher === undefined || !plugin.publish) return plugin;
  const publish: Plugin["publish"] = (message, next) =>
    plugin.publish!(message, async (changes) => {
      if (changes?.data === undefined) return await next(changes);
      const exactInput = restoreLiterals(message.data, exact);
      const data = await encryptLiterals(changes.data, exactInput, cipher) as JsonObject;
      return await next({ ...changes, data });
    });
  return { ...plugin, publish };
}

/**
 * Returns the path of the first field that should be encrypted but is not. It compares the data as
 * given (`stored`), after decryption (`plaintext`), and after a new encryption (`reencrypted`).
 */
function findUnencrypted(
  stored: unknown,
  plaintext: unknown,
  reencrypted: unknown,
  path: string,
): string | undefined {
  if (reencrypted === plaintext || plaintext === null) return undefined;
  if (typeof reencrypted === "string") {
    // Encryption changed this field, so it is a marked one. Its stored value is a ciphertext only
    // if it differs from the decrypted value.
    return typeof stored === "string" && stored !== plaintext ? undefined : path;
  }
  if (typeof reencrypted !== "object" || reencrypted === null) return undefined;
  return Object.entries(reencrypted).map(([name, member]) =>
    findUnencrypted(Object(stored)[name], Object(plaintext)[name], member, `${path}.${name}`)
  ).find((fieldPath) => fieldPath !== undefined);
}

function pluginsNamed(plugins: readonly (Plugin | Middleware)[], name: string): Plugin[] {
  return plugins.filter((plugin): plugin is Plugin =>
    typeof plugin !== "function" && plugin.name === name
  );
}

/** Creates an {@linkcode Application} from the session's config. */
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
  const application = await loadApplication(session);
  if (!application.encrypts) {
    session.out.problem(
      "warning",
      "the config has no 'cipher', so --reveal shows data as it is stored",
    );
  }
  const seenErrors = new Once();
  return async ({ urn, data }) => {
    try {
      return data && await application.decrypt(urn, data);
    } catch (error) {
      const { message } = error as Error;
      if (seenErrors.first(message)) session.out.problem("warning", message);
      session.exitCode = EXIT.partly;
      return maskEncrypted(data);
    }
  };
}
