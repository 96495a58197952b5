/**
 * Validates and resolves a transport's `credentials` option: a fixed user name and password, or a
 * function that supplies them for each connection attempt.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError, messageOf } from "../../core/thrown.ts";

/** User name and password for one connection attempt. */
export interface Credentials {
  /**
   * The user name.
   *
   * @default {"none: the broker's own default user"}
   */
  readonly username?: string;
  /** The password, or a token from a cloud identity service if the broker accepts one. */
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
 * Validates the `credentials` option.
 *
 * @param option Fixed credentials, or a function, which is not called here.
 * @returns `option`, unchanged.
 * @throws {BabelQueueError} `invalid_option` if it is neither a function nor valid credentials.
 */
export function checkCredentials(option: CredentialsOption): CredentialsOption {
  if (typeof option === "function" || findProblem(option) === undefined) return option;
  throw new BabelQueueError("invalid_option", `Cannot use 'credentials': ${findProblem(option)}`);
}

/**
 * Resolves the credentials for a connection attempt. Error messages never include their values.
 *
 * @param option The option's value, already validated by {@linkcode checkCredentials}.
 * @param signal Aborted when the connection attempt times out.
 * @returns The fixed credentials, or the function's validated result.
 * @throws {ConnectionError} if the function fails, or does not return valid credentials.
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
    const message = `Cannot connect: the 'credentials' function failed: ${messageOf(error)}`;
    throw new ConnectionError(message, { cause: asError(error) });
  }
  const problem = findProblem(credentials);
  if (problem === undefined) return credentials;
  throw new ConnectionError(
    `Cannot connect: the 'credentials' function returned an invalid value: ${problem}`,
  );
}

function findProblem(credentials: unknown): string | undefined {
  if (typeof credentials !== "object" || credentials === null) {
    return "expected { username?, password }";
  }
  const { username, password } = credentials as Record<string, unknown>;
  if (typeof password !== "string") return "'password' must be a string";
  if (username !== undefined && typeof username !== "string") {
    return "'username' must be a string";
  }
  // Unknown properties are allowed, because a secret store often adds a host and a port. But a
  // misspelt `username` is rejected, since it would silently be ignored.
  const misspeltKey = Object.keys(credentials).find((name) => /^user(_?name)?$/i.test(name));
  if (!("username" in credentials) && misspeltKey) {
    return `'${misspeltKey}' must be named 'username'`;
  }
  return undefined;
}
