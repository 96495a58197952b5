/**
 * User name and password of a connection: fixed, or asked for on every dial.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError, messageOf } from "../../core/thrown.ts";

/** User name and password for one connection attempt. */
export interface Credentials {
  /**
   * The user.
   *
   * @default {"none: the broker's own default user"}
   */
  readonly username?: string;
  /** The password, or the token of a cloud's identity service where the broker takes one. */
  readonly password: string;
}

/**
 * Credentials, or a function that returns them before every connect and reconnect. Use a function
 * for rotated passwords and for tokens that expire. Its signal aborts when the connection attempt
 * times out. Redis also calls it at intervals, to renew the login of its open connections, and
 * RabbitMQ calls it before a JWT expires.
 */
export type CredentialsOption =
  | Credentials
  | ((signal: AbortSignal) => Credentials | Promise<Credentials>);

/**
 * Checks the option `credentials`.
 *
 * @param option The option.
 * @returns The option.
 * @throws {BabelQueueError} `invalid_option` when it is neither a function nor credentials.
 */
export function checkCredentials(option: CredentialsOption): CredentialsOption {
  if (typeof option === "function" || faultOf(option) === undefined) return option;
  throw new BabelQueueError("invalid_option", `Cannot use 'credentials': ${faultOf(option)}`);
}

/**
 * Gets the credentials for a connection attempt. No error contains their values.
 *
 * @param option The option, checked.
 * @param signal Aborted when the connection attempt times out.
 * @returns The credentials.
 * @throws {ConnectionError} when the function fails, or returns something else.
 */
export async function askCredentials(
  option: CredentialsOption,
  signal: AbortSignal,
): Promise<Credentials> {
  if (typeof option !== "function") return option;
  let credentials: Credentials;
  try {
    credentials = await option(signal);
  } catch (error) {
    const reason = `Cannot connect: 'credentials' failed: ${messageOf(error)}`;
    throw new ConnectionError(reason, { cause: asError(error) });
  }
  const fault = faultOf(credentials);
  if (fault === undefined) return credentials;
  throw new ConnectionError(`Cannot connect: the result of 'credentials' is invalid: ${fault}`);
}

function faultOf(credentials: unknown): string | undefined {
  if (typeof credentials !== "object" || credentials === null) {
    return "{ username?, password } is needed";
  }
  const { username, password } = credentials as Record<string, unknown>;
  if (typeof password !== "string") return "'password' has to be a string";
  if (username !== undefined && typeof username !== "string") {
    return "'username' has to be a string";
  }
  // Other members may stay: a secret store often adds host and port.
  const misspelt = Object.keys(credentials).find((name) => /^user(_?name)?$/i.test(name));
  if (!("username" in credentials) && misspelt) return `'${misspelt}' has to be named 'username'`;
  return undefined;
}
