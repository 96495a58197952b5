/**
 * Defines, loads and validates `bq.config.ts`, which describes the user's application to the CLI.
 *
 * @module
 */

import type { BabelQueueOptions, MessageDefinition, Middleware, Plugin } from "@bq/core";
import type { Cipher } from "@bq/core/gdpr";
import type { OutboxWriterStore } from "@bq/core/outbox";
import type { SignedBypassOptions } from "@bq/core/redrive";
import type { SchemaProvider } from "@bq/core/schema";
import { checkOptions, messageOf, type OptionCheck, type Transport } from "@bq/core/transport";
import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { UsageError } from "../terminal/exit.ts";
import type { Io } from "../terminal/io.ts";
import { checkLabel } from "../text/label.ts";

/** The default export of `bq.config.ts`, which tells the CLI about your broker and application. */
export interface Config {
  /** The broker's URL. `--url` and `BQ_URL` take precedence. */
  readonly url?: string | undefined;
  /**
   * The transport, as an alternative to `url`. If it is a function, it is called only when a
   * command needs the broker.
   */
  readonly transport?: Transport | (() => Transport | Promise<Transport>);
  /**
   * A name for this broker, with an optional colour, such as `staging` or `production:red`. It
   * appears in each plan (the preview of a change) and on every page of the inspector.
   */
  readonly label?: string | undefined;
  /** The options of the application's client, such as `deadLetter` and `maxAttempts`. */
  readonly options?: BabelQueueOptions;
  /**
   * The work queues that `stats`, `trace`, `erase`, `doctor` and `serve` cover.
   *
   * @default {those that the broker lists}
   */
  readonly queues?: readonly string[];
  /** Messages created with `defineMessage`. `publish` and `edit` validate data against them. */
  readonly definitions?: readonly MessageDefinition<unknown, unknown>[];
  /** JSON Schemas by URN. They validate data, and mark the fields to encrypt. */
  readonly schemas?: SchemaProvider;
  /** The cipher for encrypted fields: an `AesGcmCipher`, a `keyRing`, or your own. */
  readonly cipher?: Cipher;
  /**
   * The keys with which `redrive --bypass` signs its marker, a header that makes `ctx.effect` skip
   * side effects. Workers verify the signature with `replayGuard`.
   */
  readonly bypass?: SignedBypassOptions;
  /**
   * The application's outbox store, where `erase` deletes rows, and `jobs` and `serve` find jobs,
   * or `false` if there is no outbox. `erase` needs one of the two to exit with 0.
   */
  readonly outbox?: OutboxWriterStore | false;
  /** The application's plugins, in the order in which it uses them. */
  readonly plugins?: readonly (Plugin | Middleware)[];
}

/**
 * Returns the config unchanged, so that TypeScript checks it and editors can complete it.
 *
 * @param config The settings to type-check. They are validated when the CLI loads the file.
 * @returns The same object, to use as the file's default export.
 *
 * @example bq.config.ts exports this as its default
 * ```ts
 * import { defineConfig } from "@bq/cli"; // Bun and Node: "@bq/core/cli"
 *
 * defineConfig({ url: "redis://127.0.0.1:6379", queues: ["orders"] });
 * ```
 */
export function defineConfig(config: Config): Config {
  return config;
}

const DEFAULT_FILE_NAMES = ["ts", "mts", "js", "mjs"].map((extension) => `bq.config.${extension}`);

/**
 * Creates a check whose error does not quote the invalid value. The library's standard checks do,
 * but a value in the config may be a key or a password.
 */
function mustBe(expected: string, isValid: (value: unknown) => boolean): OptionCheck {
  return (name, value) => {
    if (!isValid(value)) throw new Error(`'${name}' must be ${expected}`);
  };
}
const hasMember = (member: string) => (value: unknown): boolean => member in Object(value);
const isListOf = (isValid: (value: unknown) => boolean) => (value: unknown): boolean =>
  Array.isArray(value) && value.every(isValid);
const isString = (value: unknown): boolean => typeof value === "string";
const isFunction = (value: unknown): boolean => typeof value === "function";

const CONFIG_CHECKS: Record<keyof Config, OptionCheck> = {
  url: mustBe("a string", isString),
  transport: mustBe(
    "a transport, or a function that creates one",
    (value) => isFunction(value) || hasMember("subscribe")(value),
  ),
  label: checkLabel,
  options: mustBe("an object", (value) => typeof value === "object"),
  queues: mustBe("a list of names", isListOf(isString)),
  definitions: mustBe(
    "a list of definitions created with defineMessage",
    isListOf(hasMember("urn")),
  ),
  schemas: mustBe("a schema provider, such as mapProvider(…)", hasMember("schemaFor")),
  cipher: mustBe("a cipher, such as new AesGcmCipher(key)", hasMember("decrypt")),
  bypass: mustBe("an object with 'keys'", hasMember("keys")),
  outbox: mustBe(
    "an outbox store, such as postgresStore(pool), or false",
    (value) => value === false || hasMember("save")(value),
  ),
  plugins: mustBe("a list of plugins", Array.isArray),
};

/** Loads the given file, or else the working directory's config. Returns `{}` if there is none. */
export async function loadConfig(io: Io, explicitFile: string | undefined): Promise<Config> {
  const name = explicitFile ??
    DEFAULT_FILE_NAMES.find((fileName) => existsSync(join(io.cwd, fileName)));
  if (name === undefined) return {};
  try {
    const path = resolve(io.cwd, name);
    if (!existsSync(path)) throw new Error("there is no such file");
    const { default: exported } = await import(pathToFileURL(path).href);
    if (typeof exported !== "object" || exported === null) {
      throw new Error("it must have an object as its default export");
    }
    const config = checkOptions(exported as Config, CONFIG_CHECKS) as Config;
    if (config.url !== undefined && config.transport !== undefined) {
      throw new Error("it has both 'url' and 'transport'; remove one of them");
    }
    return config;
  } catch (cause) {
    // Keep only the first line. Later lines quote the config's source, which may contain a key.
    const [firstLine] = messageOf(cause).split("\n");
    throw new UsageError(`Cannot use the config '${name}': ${firstLine}`, { cause });
  }
}
