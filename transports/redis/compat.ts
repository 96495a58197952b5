/**
 * The deprecated names and options of `@bq/redis`.
 *
 * @module
 */

import { respellOptions } from "@bq/core/transport";

/**
 * Options of ioredis.
 *
 * @deprecated Use `RedisClientOptions`.
 */
export interface ConnectionOptions {
  /** Any ioredis option, by name. */
  readonly [option: string]: unknown;
}

/**
 * The deprecated options of the transport.
 *
 * @internal
 */
export interface DeprecatedOptions {
  /**
   * Additional options for the client that the transport creates.
   *
   * @deprecated Use `clientOptions`.
   */
  readonly connection?: ConnectionOptions;
}

/** Translates deprecated options to their current names. */
export function currentOptions<Options extends DeprecatedOptions>(options: Options): Options {
  return respellOptions(options, { connection: (_, clientOptions) => ({ clientOptions }) });
}
