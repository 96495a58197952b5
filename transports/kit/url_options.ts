/**
 * Reads transport options from the query of a broker URL, as in `kafka://host?group=billing`. A
 * transport supplies a table of its query keys, which serves both its factory function and the CLI.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { isObject } from "../../core/fold.ts";
import { cleanUrl, findQueryMistake } from "./broker_url.ts";
import { readSwitch } from "../../internal/util/typed_text.ts";

/** Maps each query key to a function that converts its value to the options that the key sets. */
export type UrlKeys<Options> = Readonly<Record<string, (value: string) => Options>>;

/**
 * Extracts options from a URL's query, and removes their keys from the URL.
 *
 * @param text The URL.
 * @param keys The query keys to convert to options.
 * @param others The keys that may remain in the URL. If omitted, all other keys remain, for the
 *   transport to validate.
 * @returns The options, with the rest of the URL as `url`.
 * @throws {BabelQueueError} `invalid_option` for an unknown key, whose value is never shown.
 */
export function optionsOfUrl<Options extends object>(
  text: string,
  keys: UrlKeys<Options>,
  others?: readonly string[],
): Options & { url: string } {
  if (typeof text !== "string") throwInvalidUrl("it must be a string");
  const [, baseUrl = "", query = ""] = /^([^?]*)(?:\?(.*))?$/s.exec(cleanUrl("url", text))!;
  // An `@` that appears only after the `?` suggests a password with an unescaped `?`. Reject the
  // URL now, because the errors below quote query keys and would leak the end of the password.
  if (query.includes("@") && !baseUrl.includes("@")) {
    throwInvalidUrl(
      "the URL has an '@' after a '?', which is ambiguous. If the '?' is part of a password, " +
        "write it as %3F. If the '@' is part of the query, write it as %40",
    );
  }
  if (query.includes("#")) throwInvalidUrl("an unescaped '#' ends the query; write it as %23");
  const options = {} as Options;
  const seenKeys = new Set<string>();
  const remainingPairs: string[] = [];
  for (const pair of query.split("&")) {
    const [, key = "", value = ""] = /^([^=]*)=?(.*)$/s.exec(pair)!;
    if (key === "credentials") throwInvalidUrl("'credentials' cannot be set in the URL's query");
    if (Object.hasOwn(keys, key)) {
      if (seenKeys.has(key)) throwInvalidUrl(`the query parameter '${key}' appears twice`);
      seenKeys.add(key);
      // `readBrokerUrl` checks only the pairs that remain in the URL.
      assertNoQueryMistake(pair);
      Object.assign(options, keys[key]!(decodeQueryValue(value)));
      continue;
    }
    // Empty pairs, as in `a=1&&b=2`, are dropped.
    if (pair === "") continue;
    if (others !== undefined && !others.includes(key)) {
      // The key may be part of a password, so check the whole query before quoting the key.
      assertNoQueryMistake(query);
      const knownKeys = [...others, ...Object.keys(keys)].join(", ");
      throwInvalidUrl(`unknown query parameter '${key}'; valid parameters are ${knownKeys}`);
    }
    remainingPairs.push(pair);
  }
  return {
    ...options,
    url: remainingPairs.length === 0 ? baseUrl : `${baseUrl}?${remainingPairs.join("&")}`,
  };
}

/**
 * Merges the arguments of a transport factory, which accepts a URL, options, or both.
 *
 * @param first A URL, or the options.
 * @param more The options that follow a URL.
 * @param ifOmitted The result if there is no argument. A factory cannot use a default parameter
 *   for this, because that would hide a missing URL in front of `more`.
 * @returns The options, with the URL as `url`.
 * @throws {BabelQueueError} `invalid_option` for a second argument that would have no effect.
 * @internal Exported for the packages of this library.
 */
export function urlAndOptions<Options extends object>(
  first: string | readonly string[] | Options | undefined,
  more: Omit<Options, "url"> | undefined,
  ifOmitted?: NoInfer<Options>,
): Options {
  const isUrl = typeof first === "string" || Array.isArray(first);
  if (more === undefined) {
    if (first === undefined) return ifOmitted as Options;
    return (isUrl ? { url: first } : first) as Options;
  }
  if (!isUrl || !isObject(more) || (more as { url?: unknown }).url !== undefined) {
    const message = first === undefined || first === null
      ? "Cannot use the first argument: the URL is missing, perhaps because its environment " +
        "variable is not set"
      : "Cannot use the second argument: it must be an options object without 'url', and must " +
        "follow a URL. Pass either (url, options) or (options)";
    throw new BabelQueueError("invalid_option", message);
  }
  return { ...more, url: first } as Options;
}

/**
 * Merges the options from the query of `given.url` into `given`. Explicit options take precedence.
 * If both values of an option are objects, they are merged one level deep.
 *
 * @param given The options. If this is not an object, or has no URL with a query, it is returned
 *   unchanged for the transport to validate.
 * @param keys The transport's table of query keys.
 * @param others The keys that may remain in the URL. If omitted, all other keys remain.
 * @returns The merged options, with the extracted keys removed from `url`.
 * @throws {BabelQueueError} `invalid_option` for an unknown key.
 * @internal Exported for the packages of this library.
 */
export function withUrlKeys<Options extends object>(
  given: Options,
  keys: UrlKeys<Options>,
  others?: readonly string[],
): Options {
  const { url, ...explicitOptions } = Object(given) as { url?: unknown };
  if (typeof url !== "string" || !url.includes("?")) return given;
  const mergedOptions: Record<string, unknown> = optionsOfUrl(url, keys, others);
  for (const [name, value] of Object.entries(explicitOptions)) {
    const urlValue = mergedOptions[name];
    if (value !== undefined) {
      mergedOptions[name] = isObject(value) && isObject(urlValue)
        ? { ...urlValue, ...value }
        : value;
    }
  }
  return mergedOptions as Options;
}

/**
 * Parses a boolean query value, such as `true`, `1` or `off`.
 *
 * @param key The query key, for the error message.
 * @param value The text to parse.
 * @throws {BabelQueueError} `invalid_option` for a value that is neither on nor off.
 * @internal Exported for the packages of this library.
 */
export function urlSwitch(key: string, value: string): boolean {
  return readSwitch(value) ??
    throwInvalidUrl(`'${key}' must be one of 1, true, yes, on, 0, false, no, off`);
}

function assertNoQueryMistake(query: string): void {
  const mistake = findQueryMistake(query);
  if (mistake !== undefined) throwInvalidUrl(mistake);
}

function decodeQueryValue(value: string): string {
  try {
    return decodeURIComponent(value.replaceAll("+", " "));
  } catch {
    return throwInvalidUrl(
      "the query is not valid percent-encoded UTF-8; write a literal '%' as %25",
    );
  }
}

function throwInvalidUrl(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use option 'url': ${reason}`);
}
