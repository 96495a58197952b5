/**
 * Defines and validates the options of `sqsFetch`, the publish-only SQS transport.
 *
 * @module
 */

import { BabelQueueError, checkOptions } from "@bq/core/transport";
import {
  OPTION_CHECKS,
  type ResolvedOptions,
  resolveValidatedOptions,
  type SqsOptions,
} from "../options.ts";
import type { AwsCredentialsOption } from "../connecting/credentials.ts";

/** Options of {@linkcode sqsFetch}. */
export interface SqsFetchOptions extends
  Pick<
    SqsOptions,
    "endpoint" | "prefix" | "fifo" | "groupId" | "contentBasedDeduplication" | "maxMessageBytes"
  > {
  /**
   * The region and options, in the same form as for a worker:
   * `sqs://region?endpoint=&prefix=&fifo=1&group_id=&content_dedup=1`. Options for receiving have
   * no effect here.
   */
  // Contract: S30.
  readonly url: string;
  /**
   * The access key, or a function that returns the current key. This transport does not read
   * credentials from the environment.
   */
  readonly credentials: AwsCredentialsOption;
}

/** Options with every default filled in. */
export interface ResolvedFetchOptions extends ResolvedOptions {
  readonly region: string;
  readonly endpoint: string;
  readonly credentials: AwsCredentialsOption;
}

// This transport does not receive, so it rejects the two options for receiving as unknown.
const { waitTimeMs: _1, visibilityTimeoutMs: _2, ...FETCH_OPTION_CHECKS } = OPTION_CHECKS;

/**
 * Validates the options, merges in the URL's options, and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, which names the option, its value and the limit.
 */
export function resolveFetchOptions(options: SqsFetchOptions): ResolvedFetchOptions {
  const resolved = resolveValidatedOptions(checkOptions(options, FETCH_OPTION_CHECKS));
  const { region, credentials } = resolved;
  const throwMissing = (option: string, reason: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot omit option '${option}': ${reason}`);
  };
  if (region === undefined) {
    return throwMissing(
      "url",
      "the URL must specify the region, for example sqs://eu-central-1",
    );
  }
  if (credentials === undefined) {
    return throwMissing("credentials", "this transport does not read environment variables");
  }
  const domain = region.startsWith("cn-") ? "amazonaws.com.cn" : "amazonaws.com";
  return {
    ...resolved,
    region,
    endpoint: resolved.endpoint ?? `https://sqs.${region}.${domain}`,
    credentials,
  };
}
