/**
 * Checks, encrypts and decrypts data as the application of the config does.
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
import { definitionProvider, schema, type SchemaProvider } from "@bq/core/schema";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { maskEncrypted, type Reveal } from "../text/secrets.ts";
import type { Session } from "./session.ts";

interface ConfiguredSchemas {
  readonly provider: SchemaProvider;
  readonly plugin: Plugin;
}

/** The rules of the application for its data. */
export class Application {
  /** The plugins of a publish: the schemas first, encryption last. */
  readonly plugins: readonly (Plugin | Middleware)[];
  readonly #definitions: readonly MessageDefinition<unknown, unknown>[];
  readonly #encryption: Plugin | undefined;
  /** The config's `schemas`, and the plugin that was created to apply them. */
  readonly #schemas: ConfiguredSchemas | undefined;

  constructor(
    plugins: readonly (Plugin | Middleware)[],
    definitions: readonly MessageDefinition<unknown, unknown>[],
    schemas?: ConfiguredSchemas,
  ) {
    this.#schemas = schemas;
    this.plugins = plugins;
    this.#definitions = definitions;
    this.#encryption = pluginNamed(plugins, "gdpr");
  }

  /** True when the config has keys. */
  get encrypts(): boolean {
    return this.#encryption !== undefined;
  }

  /** Returns the config's definition of a URN. */
  definitionOf(urn: string): MessageDefinition<unknown, unknown> | undefined {
    return this.#definitions.find((one) => one.urn === urn);
  }

  /** Returns the queue that the definition of a URN names. */
  queueOf(urn: string): string | undefined {
    return this.definitionOf(urn)?.queue;
  }

  /**
   * Returns false if `check` has nothing to apply to this URN, and so accepts any data. A `check`
   * in the config's own `plugins` always counts, because a plugin does not say which URNs it knows.
   */
  async validates(urn: string): Promise<boolean> {
    const hasOwnCheck = this.plugins.some((plugin) =>
      plugin !== this.#schemas?.plugin && typeof plugin !== "function" && plugin.check !== undefined
    );
    if (hasOwnCheck || this.definitionOf(urn) !== undefined) return true;
    const found = await this.#schemas?.provider.schemaFor(urn);
    return found !== undefined && found !== null;
  }

  /** Throws unless the definition and every plugin accept the clear data. */
  async check(urn: string, data: unknown): Promise<void> {
    const definition = this.definitionOf(urn);
    const [issue] = (await definition?.schema["~standard"].validate(data))?.issues ?? [];
    if (issue !== undefined) {
      const path = issue.path?.map((part) => String(typeof part === "object" ? part.key : part));
      throw new InvalidPayloadError(urn, `${path?.join(".") || "<root>"}: ${issue.message}`);
    }
    for (const plugin of this.plugins) {
      if (typeof plugin !== "function") await plugin.check?.(urn, data);
    }
  }

  /** The data as a handler gets it. */
  decrypt(urn: string, data: JsonObject): Promise<JsonObject> {
    return this.withClear(urn, data, (clear) => Promise.resolve(clear));
  }

  /** Works on the decrypted data. A validator quotes values, so an error of `work` loses the decrypted ones. */
  async withClear<T>(
    urn: string,
    data: JsonObject,
    work: (clear: JsonObject) => Promise<T>,
  ): Promise<T> {
    let clear = data;
    let clean = (error: unknown): unknown => error;
    const ctx: unknown = { urn, data, cleanErrors: (cleaner: typeof clean) => clean = cleaner };
    await this.#encryption?.handle?.(ctx as HandlerContext, (opened) => {
      clear = opened as JsonObject | undefined ?? data;
      return Promise.resolve();
    });
    return await work(clear).catch((error) => Promise.reject(clean(error)));
  }

  /** Throws unless data may be stored as it is: valid, and with a ciphertext in each marked member. */
  checkStored(urn: string, data: JsonObject): Promise<void> {
    return this.withClear(urn, data, async (clear) => {
      await this.check(urn, clear);
      const path = clearMember(data, clear, await this.encrypt(urn, clear), "data");
      if (path === undefined) return;
      throw new Error(`${path} would be stored unencrypted; 'bq dlq edit' encrypts it`);
    });
  }

  /** The data as a publish writes it. */
  async encrypt(urn: string, data: JsonObject): Promise<JsonObject> {
    let sealed = data;
    await this.#encryption?.publish?.({ urn, data } as PublishContext, (changed) => {
      sealed = changed?.data ?? data;
      return Promise.resolve("");
    });
    return sealed;
  }
}

/** The path of the first member that a publish encrypts, and that is stored in clear. */
function clearMember(
  stored: unknown,
  clear: unknown,
  sealed: unknown,
  path: string,
): string | undefined {
  if (sealed === clear || clear === null) return undefined;
  if (typeof sealed === "string") {
    return typeof stored === "string" && stored !== clear ? undefined : path;
  }
  if (typeof sealed !== "object" || sealed === null) return undefined;
  return Object.entries(sealed).map(([name, member]) =>
    clearMember(Object(stored)[name], Object(clear)[name], member, `${path}.${name}`)
  ).find((found) => found !== undefined);
}

function pluginNamed(plugins: readonly (Plugin | Middleware)[], name: string): Plugin | undefined {
  return plugins.find((one): one is Plugin => typeof one !== "function" && one.name === name);
}

/** Makes the application of the session's config. */
export async function applicationOf(session: Session): Promise<Application> {
  const { definitions = [], schemas, cipher, plugins: own = [] } = await session.config();
  const onWarning = (message: string): void => session.out.problem("warning", message);
  const configured = schemas && !pluginNamed(own, "schema")
    ? { provider: schemas, plugin: schema(schemas, { onWarning }) }
    : undefined;
  const plugins = configured ? [configured.plugin, ...own] : [...own];
  if (cipher !== undefined) {
    if (pluginNamed(own, "gdpr")) {
      throw new UsageError("Cannot use the config: it has 'cipher' and the gdpr plugin; keep one");
    }
    if (schemas === undefined && definitions.length === 0) {
      throw new UsageError(
        "Cannot use the config: 'cipher' needs 'schemas' or 'definitions', whose marks say what is encrypted",
      );
    }
    plugins.push(gdpr({ schemas: schemas ?? definitionProvider(definitions), cipher, onWarning }));
  }
  return new Application(plugins, definitions, configured);
}

/** Masks encrypted fields, or with `--reveal` decrypts them. What no key opens stays masked. */
export async function revealOf(session: Session, reveal: boolean | undefined): Promise<Reveal> {
  if (!reveal) return ({ data }) => Promise.resolve(maskEncrypted(data));
  const application = await applicationOf(session);
  if (!application.encrypts) {
    session.out.problem(
      "warning",
      "the config has no 'cipher', so --reveal shows data as it is stored",
    );
  }
  const warned = new Once();
  return async ({ urn, data }) => {
    try {
      return data && await application.decrypt(urn, data);
    } catch (error) {
      const { message } = error as Error;
      if (warned.first(message)) session.out.problem("warning", message);
      session.exitCode = EXIT.partly;
      return maskEncrypted(data);
    }
  };
}
