/**
 * Options of the SQS transport that only publishes.
 *
 * @module
 */

import { BabelQueueError, checkOptions } from "@bq/core/transport";
import {
  OPTION_CHECKS,
  resolveChecked,
  type ResolvedOptions,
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
   * Region and options, as for a worker: `sqs://region?endpoint=&prefix=&fifo=1&group_id=&content_dedup=1`.
   * The options for receiving have no effect here.
   */
  // Contract: S30.
  readonly url: string;
  /**
   * The access key, or a function that returns the current one. This transport reads no environment.
   */
  readonly credentials: AwsCredentialsOption;
}

/** Options with every default filled in. */
export interface ResolvedFetchOptions extends ResolvedOptions {
  readonly region: string;
  readonly endpoint: string;
  readonly credentials: AwsCredentialsOption;
}

const { waitTimeMs: _1, visibilityTimeoutMs: _2, ...CHECKS } = OPTION_CHECKS;

/**
 * Checks the options, adds those of the URL, and fills in the defaults.
 *
 * @param given The user's options.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveFetchOptions(given: SqsFetchOptions): ResolvedFetchOptions {
  const resolved = resolveChecked(checkOptions(given, CHECKS));
  const { region, credentials } = resolved;
  const refuse = (option: string, why: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot leave out option '${option}': ${why}`);
  };
  if (region === undefined) {
    return refuse(
      "url",
      "it sets the region, for instance sqs://eu-central-1",
    );
  }
  if (credentials === undefined) {
    return refuse("credentials", "this transport reads no environment");
  }
  const domain = region.startsWith("cn-") ? "amazonaws.com.cn" : "amazonaws.com";
  return {
    ...resolved,
    region,
    endpoint: resolved.endpoint ?? `https://sqs.${region}.${domain}`,
    credentials,
  };
}
