/**
 * `bq.config.ts`: what the command must know of the application.
 *
 * @module
 */

import type { BabelQueueOptions, MessageDefinition, Middleware, Plugin } from "@bq/core";
import type { Cipher } from "@bq/core/gdpr";
import type { SignedBypassOptions } from "@bq/core/redrive";
import type { SchemaProvider } from "@bq/core/schema";
import { checkOptions, messageOf, type OptionCheck, type Transport } from "@bq/core/transport";
import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { UsageError } from "../terminal/exit.ts";
import type { Io } from "../terminal/io.ts";
import { labelForm } from "../text/label.ts";

/** The default export of `bq.config.ts`. */
export interface Config {
  /** The broker's URL. `--url` and `BQ_URL` take precedence. */
  readonly url?: string | undefined;
  /** The broker, instead of `url`. A function is called only by a command that needs the broker. */
  readonly transport?: Transport | (() => Transport | Promise<Transport>);
  /**
   * A name for this broker in each plan and on each page, with a colour: `staging`, or
   * `production:red`.
   */
  readonly label?: string | undefined;
  /** The options of the application's client, such as `deadLetter` and `maxAttempts`. */
  readonly options?: BabelQueueOptions;
  /**
   * The work queues that `stats`, `trace`, `doctor` and `serve` cover.
   *
   * @default {those that the broker lists}
   */
  readonly queues?: readonly string[];
  /** The messages of `defineMessage`. `publish` and `edit` check data against them. */
  readonly definitions?: readonly MessageDefinition<unknown, unknown>[];
  /** JSON Schemas by URN. They check data, and their marks say what is encrypted. */
  readonly schemas?: SchemaProvider;
  /** The keys of encrypted fields: an `AesGcmCipher`, a `keyRing`, or your own. */
  readonly cipher?: Cipher;
  /** The keys that sign the marker of `redrive --bypass`, for workers with a `replayGuard`. */
  readonly bypass?: SignedBypassOptions;
  /** The plugins of the application, in its order. */
  readonly plugins?: readonly (Plugin | Middleware)[];
}

/**
 * Gives a config its type.
 *
 * @param config The config.
 * @returns The same config.
 *
 * @example bq.config.ts exports this as its default
 * ```ts
 * import { defineConfig } from "@bq/cli";
 *
 * defineConfig({ url: "redis://127.0.0.1:6379", queues: ["orders"] });
 * ```
 */
export function defineConfig(config: Config): Config {
  return config;
}

const NAMES = ["ts", "mts", "js", "mjs"].map((ending) => `bq.config.${ending}`);

/** The kit's checks quote a wrong value, which here may be a key or a password. */
function must(wanted: string, fits: (value: unknown) => boolean): OptionCheck {
  return (name, value) => {
    if (!fits(value)) throw new Error(`'${name}' must be ${wanted}`);
  };
}
const has = (member: string) => (value: unknown): boolean => member in Object(value);
const listOf = (fits: (value: unknown) => boolean) => (value: unknown): boolean =>
  Array.isArray(value) && value.every(fits);
const isText = (value: unknown): boolean => typeof value === "string";
const isFunction = (value: unknown): boolean => typeof value === "function";

const CHECKS: Record<keyof Config, OptionCheck> = {
  url: must("a string", isText),
  transport: must(
    "a transport, or a function that creates one",
    (value) => isFunction(value) || has("subscribe")(value),
  ),
  label: labelForm,
  options: must("an object", (value) => typeof value === "object"),
  queues: must("a list of names", listOf(isText)),
  definitions: must("a list of what defineMessage returns", listOf(has("urn"))),
  schemas: must("a schema provider, such as mapProvider(…)", has("schemaFor")),
  cipher: must("a cipher, such as new AesGcmCipher(key)", has("decrypt")),
  bypass: must("an object with 'keys'", has("keys")),
  plugins: must("a list of plugins", Array.isArray),
};

/** Loads the config that is named, or that of the working folder. Without one, it is empty. */
export async function loadConfig(io: Io, named: string | undefined): Promise<Config> {
  const name = named ?? NAMES.find((one) => existsSync(join(io.cwd, one)));
  if (name === undefined) return {};
  try {
    const path = resolve(io.cwd, name);
    if (!existsSync(path)) throw new Error("there is no such file");
    const { default: given } = await import(pathToFileURL(path).href);
    if (typeof given !== "object" || given === null) {
      throw new Error("it must have an object as its default export");
    }
    const config = checkOptions(given as Config, CHECKS) as Config;
    if (config.url !== undefined && config.transport !== undefined) {
      throw new Error("it has 'url' and 'transport'; keep one");
    }
    return config;
  } catch (cause) {
    // Later lines quote the source, which may hold a key.
    const [why] = messageOf(cause).split("\n");
    throw new UsageError(`Cannot use the config '${name}': ${why}`, { cause });
  }
}
