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
  /** One option. */
  readonly [option: string]: unknown;
}

/**
 * The deprecated options of the transport.
 *
 * @internal
 */
export interface DeprecatedOptions {
  /**
   * More options for the client that is made.
   *
   * @deprecated Use `clientOptions`.
   */
  readonly connection?: ConnectionOptions;
}

/** Returns the options in their current spelling. */
export function currentOptions<Options extends DeprecatedOptions>(options: Options): Options {
  return respellOptions(options, { connection: (_, clientOptions) => ({ clientOptions }) });
}
