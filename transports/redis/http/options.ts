/**
 * Defines and validates the options shared by `redisHttp` and `redisHttpCompanion`.
 *
 * @module
 */

import {
  BabelQueueError,
  checkOptions,
  cleanUrl,
  namePart,
  oneOf,
  type OptionCheck,
  refuseOption,
  unwrap,
} from "@bq/core/transport";

/** The credentials for the HTTP service. */
export interface RedisHttpCredentials {
  /** The bearer token. Upstash calls it the REST token. */
  readonly token: string;
}

/** Options of {@linkcode redisHttp}. */
export interface RedisHttpOptions {
  /** The URL of the HTTP service, such as `https://example.upstash.io`. */
  readonly url: string;
  /** The token, or a function that returns the current token and is called for every request. */
  readonly credentials:
    | RedisHttpCredentials
    | ((signal: AbortSignal) => RedisHttpCredentials | Promise<RedisHttpCredentials>);
  /**
   * The layout that the workers use: `legacy` lists, or Laravel's `zset`.
   *
   * @default {"legacy"}
   */
  readonly layout?: "legacy" | "zset";
  /**
   * The prefix of every key in the zset layout.
   *
   * @default {"queues:"}
   */
  // Key names are this prefix followed by the queue's name. Contract: R1.
  readonly prefix?: string;
}

/**
 * Validates the options and fills in the defaults. Errors never contain the URL or the token.
 *
 * @param extraChecks Validators for any additional options that the caller accepts.
 */
export function resolveHttpOptions(
  userOptions: RedisHttpOptions,
  extraChecks?: Record<string, OptionCheck>,
): Required<RedisHttpOptions> {
  const options = checkOptions(userOptions, {
    ...extraChecks,
    // These two are validated below, with errors that do not quote their values.
    url: () => {},
    credentials: () => {},
    layout: oneOf("legacy", "zset"),
    prefix: (name, value) => {
      if (typeof value !== "string" || userOptions.layout !== "zset") {
        refuseOption(name, value, "a string, and it requires layout: 'zset'");
      }
      namePart(name, value);
    },
  });
  const url = cleanUrl("url", String(options.url));
  if (!/^https?:\/\/[^/@]+(\/|$)/i.test(url) || !URL.canParse(url)) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'url': it must begin with https:// or http:// and contain no credentials",
    );
  }
  if (typeof options.credentials !== "function") readToken(options.credentials);
  return { layout: "legacy", prefix: "queues:", ...options, url };
}

/** Returns the trimmed token. It is validated here, as `fetch` would quote an invalid one. */
export function readToken(credentials: unknown): string {
  const { token } = Object(credentials);
  const trimmedToken = typeof token === "string" ? unwrap(token) : "";
  if (/^[!-~]+$/.test(trimmedToken)) return trimmedToken;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use 'credentials': expected { token }, where token is a string of " +
      "visible ASCII characters",
  );
}
