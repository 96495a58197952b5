/**
 * The deprecated names and options of `@bq/artemis`.
 *
 * @module
 */

import { BabelQueueError, refuseOption, respellOptions, text } from "@bq/core/transport";
import type { AmqpConnection } from "./client.ts";

/**
 * Options of `tls.connect`.
 *
 * @deprecated Use `ArtemisClientOptions`.
 */
export interface TlsOptions {
  /** Any option of `tls.connect`, by name. */
  readonly [option: string]: unknown;
}

/**
 * The deprecated options of the transport.
 *
 * @internal
 */
export interface DeprecatedOptions {
  /**
   * An existing rhea connection.
   *
   * @deprecated Use `client`.
   */
  readonly connection?: AmqpConnection;
  /**
   * Overrides the user name in the URL.
   *
   * @deprecated Use `credentials`, or put the user in the URL.
   */
  readonly username?: string;
  /**
   * Overrides the password in the URL.
   *
   * @deprecated Use `credentials`.
   */
  readonly password?: string;
  /**
   * TLS options, for an `artemis+ssl://` URL.
   *
   * @deprecated Use `clientOptions`.
   */
  readonly tls?: TlsOptions;
  /**
   * Name under which the broker lists the connection.
   *
   * @deprecated Use `clientOptions.container_id`.
   */
  readonly containerId?: string;
}

/** Replaces each deprecated option with its current equivalent. */
export function replaceDeprecatedOptions<Options extends DeprecatedOptions>(
  options: Options,
): Options {
  return respellOptions(options, {
    connection: (_, client) => ({ client }),
    username(name, value) {
      text(name, value);
      return checkLoginConflict(options, name);
    },
    password(name, value) {
      if (typeof value === "string") return checkLoginConflict(options, name);
      // `refuseOption` would quote the value, which is a secret.
      throw new BabelQueueError(
        "invalid_option",
        `Cannot use option '${name}': it must be a string`,
      );
    },
    tls(name, value) {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
      return { clientOptions: value };
    },
    containerId(name, value) {
      text(name, value);
      return { clientOptions: { container_id: value } };
    },
  });
}

/**
 * Throws if the deprecated `username` or `password` is combined with `credentials` or with the
 * user's own connection. Otherwise returns `{}`, meaning no equivalent option, because no current
 * option sets only half of a login. {@linkcode mergeDeprecatedLogin} applies the value instead.
 */
function checkLoginConflict(options: object, name: string): object {
  const conflict = ["credentials", "client", "connection"]
    .find((optionName) => Reflect.get(options, optionName) !== undefined);
  if (conflict === undefined) return {};
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use the options '${name}' and '${conflict}' together: both set the login`,
  );
}

/** Returns the URL's login, with the deprecated `username` and `password` overriding its parts. */
export function mergeDeprecatedLogin(
  urlLogin: { readonly username?: string | undefined; readonly password?: string | undefined },
  { username = urlLogin.username, password = urlLogin.password }: DeprecatedOptions,
): { readonly username: string | undefined; readonly password: string | undefined } {
  return { username, password };
}
