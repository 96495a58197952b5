/**
 * The options of Redis over HTTP.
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

/** The login at the HTTP service. */
export interface RedisHttpCredentials {
  /** The bearer token; at Upstash the REST token. */
  readonly token: string;
}

/** Options of {@linkcode redisHttp}. */
export interface RedisHttpOptions {
  /** The address of the HTTP service, for instance `https://example.upstash.io`. */
  readonly url: string;
  /** The token, or a function that returns the current one. Every request calls the function. */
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
  // Contract: R1.
  readonly prefix?: string;
}

/**
 * Checks the options and fills in the defaults. No error contains the URL or the token.
 *
 * @param more The checks of further options.
 */
export function resolveHttpOptions(
  given: RedisHttpOptions,
  more?: Record<string, OptionCheck>,
): Required<RedisHttpOptions> {
  const options = checkOptions(given, {
    ...more,
    url: () => {},
    credentials: () => {},
    layout: oneOf("legacy", "zset"),
    prefix: (name, value) => {
      if (typeof value !== "string" || given.layout !== "zset") {
        refuseOption(name, value, "a string, and 'layout' must be zset");
      }
      namePart(name, value);
    },
  });
  const url = cleanUrl("url", String(options.url));
  if (!/^https?:\/\/[^/@]+(\/|$)/i.test(url) || !URL.canParse(url)) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'url': it must begin with https:// or http:// and contain no login",
    );
  }
  if (typeof options.credentials !== "function") tokenOf(options.credentials);
  return { layout: "legacy", prefix: "queues:", ...options, url };
}

/** Returns the token of credentials. `fetch` would quote an invalid one in its error. */
export function tokenOf(credentials: unknown): string {
  const { token } = Object(credentials);
  const clean = typeof token === "string" ? unwrap(token) : "";
  if (/^[!-~]+$/.test(clean)) return clean;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use 'credentials': { token } is needed, of visible ASCII characters",
  );
}
