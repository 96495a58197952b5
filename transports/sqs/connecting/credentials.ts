/**
 * Validates and resolves the `credentials` option, which is a fixed AWS access key or a function.
 *
 * @module
 */

import {
  BabelQueueError,
  ConnectionError,
  messageOf,
  type OptionCheck,
  slipOf,
} from "@bq/core/transport";
import { UnsentError } from "../errors.ts";

/** An AWS access key. */
export interface AwsCredentials {
  /** The access key's id. */
  readonly accessKeyId: string;
  /** The access key's secret. */
  readonly secretAccessKey: string;
  /**
   * The session token, for temporary credentials.
   *
   * @default {undefined}
   */
  readonly sessionToken?: string | undefined;
}

/**
 * Credentials, or a function that returns the current credentials. The function is called for every
 * request, so it should cache its result. Its signal aborts when the result is no longer needed.
 */
export type AwsCredentialsOption =
  | AwsCredentials
  | ((signal: AbortSignal) => AwsCredentials | Promise<AwsCredentials>);

/** Validates the `credentials` option. The error never reveals the values. */
export const checkAwsCredentials: OptionCheck = (name, value) => {
  const problem = typeof value === "function" ? undefined : findCredentialsProblem(value);
  if (problem) throw new BabelQueueError("invalid_option", `Cannot use '${name}': ${problem}`);
};

/**
 * Returns the current credentials.
 *
 * @throws {ConnectionError} transient if the function throws, and fatal if its result is invalid.
 */
export async function currentCredentials(
  option: AwsCredentialsOption,
  signal: AbortSignal,
): Promise<AwsCredentials> {
  if (typeof option !== "function") return option;
  let credentials: AwsCredentials;
  try {
    credentials = await option(signal);
  } catch (cause) {
    throw new UnsentError(`Cannot get 'credentials': ${messageOf(cause)}`, { cause });
  }
  const problem = findCredentialsProblem(credentials);
  if (problem) throw new ConnectionError(`Cannot use 'credentials': ${problem}`, { fatal: true });
  return credentials;
}

function findCredentialsProblem(credentials: unknown): string | undefined {
  // The token is optional, so its default is a placeholder that passes the checks.
  const { accessKeyId, secretAccessKey, sessionToken = "-" } = Object(credentials);
  for (const [name, value] of Object.entries({ accessKeyId, secretAccessKey, sessionToken })) {
    const rule = `'${name}' has to be a string that is not empty and has no line break`;
    if (typeof value !== "string" || !/^.+$/.test(value)) return rule;
    // Catch copy-and-paste mistakes, such as a surrounding space or quote, which no AWS key has.
    const strayCharacterHint = slipOf(value);
    if (strayCharacterHint !== undefined) return `'${name}' ${strayCharacterHint}`;
  }
  return undefined;
}
