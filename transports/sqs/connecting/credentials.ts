/**
 * AWS credentials: fixed, or returned by a function.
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

/** An access key of AWS. */
export interface AwsCredentials {
  /** The id of the access key. */
  readonly accessKeyId: string;
  /** The secret of the access key. */
  readonly secretAccessKey: string;
  /**
   * The token of temporary credentials.
   *
   * @default {undefined}
   */
  readonly sessionToken?: string | undefined;
}

/**
 * Credentials, or a function that returns the current ones. The transport calls the function for every
 * request, so the function should cache. The signal aborts when the result is no longer needed.
 */
export type AwsCredentialsOption =
  | AwsCredentials
  | ((signal: AbortSignal) => AwsCredentials | Promise<AwsCredentials>);

/** Checks the option. The error contains none of its values. */
export const checkAwsCredentials: OptionCheck = (name, value) => {
  const fault = typeof value === "function" ? undefined : faultOf(value);
  if (fault) throw new BabelQueueError("invalid_option", `Cannot use '${name}': ${fault}`);
};

/**
 * Returns the current credentials.
 *
 * @throws {ConnectionError} transient when the function throws, fatal when its result is unusable.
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
  const fault = faultOf(credentials);
  if (fault) throw new ConnectionError(`Cannot use 'credentials': ${fault}`, { fatal: true });
  return credentials;
}

function faultOf(credentials: unknown): string | undefined {
  const { accessKeyId, secretAccessKey, sessionToken = "-" } = Object(credentials);
  for (const [name, value] of Object.entries({ accessKeyId, secretAccessKey, sessionToken })) {
    const rule = `'${name}' has to be a string that is not empty and has no line break`;
    if (typeof value !== "string" || !/^.+$/.test(value)) return rule;
    // No key of AWS has a space or a quote.
    const slip = slipOf(value);
    if (slip !== undefined) return `'${name}' ${slip}`;
  }
  return undefined;
}
