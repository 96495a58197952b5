/**
 * Takes options out of the query of a URL. A factory and the tool read it with the same table of keys.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { cleanUrl } from "./broker_url.ts";
import { readSwitch } from "../../internal/util/typed_text.ts";

/** For each key of a query, a function that turns its value into options. */
export type UrlKeys<Options> = Readonly<Record<string, (value: string) => Options>>;

/**
 * Splits a URL into the options that its query names, and the URL without them.
 *
 * @param text The URL.
 * @param keys The keys to take out.
 * @param others The keys that stay in the URL. Without this list all others stay, for the transport to check.
 * @returns The options, with the rest of the URL as `url`.
 * @throws {BabelQueueError} `invalid_option` for an unknown key. No error shows its value.
 */
export function optionsOfUrl<Options extends object>(
  text: string,
  keys: UrlKeys<Options>,
  others?: readonly string[],
): Options & { url: string } {
  if (typeof text !== "string") refuse("it must be a string");
  const [, base = "", query = ""] = /^([^?]*)(?:\?(.*))?$/s.exec(cleanUrl("url", text))!;
  // Such a query is the end of a password, and errors name the keys of a query.
  if (query.includes("@") && !base.includes("@")) {
    refuse("'?' ends the host; in a password it is written %3F, and '@' in a query %40");
  }
  if (query.includes("#")) refuse("'#' ends the query; it is written %23");
  const options = {} as Options;
  const taken = new Set<string>();
  const rest = query.split("&").filter((pair) => {
    const [, key = "", value = ""] = /^([^=]*)=?(.*)$/s.exec(pair)!;
    if (key === "credentials") refuse("its query cannot hold 'credentials'");
    if (Object.hasOwn(keys, key)) {
      if (taken.has(key)) refuse(`its query has the key '${key}' twice`);
      taken.add(key);
      Object.assign(options, keys[key]!(decoded(value)));
      return false;
    }
    if (pair === "" || others === undefined || others.includes(key)) return pair !== "";
    const known = [...others, ...Object.keys(keys)].join(", ");
    return refuse(`its query has the unknown key '${key}'; the keys are ${known}`);
  });
  return { ...options, url: rest.length === 0 ? base : `${base}?${rest.join("&")}` };
}

/**
 * Joins the arguments of a factory: a URL, options, or a URL and options.
 *
 * @param first A URL, or the options.
 * @param more Options beside a URL. A number is ignored, because `urls.map(factory)` passes the index.
 * @returns The options, with the URL as `url`.
 * @throws {BabelQueueError} `invalid_option` for a second argument that would have no effect.
 * @internal Exported for the packages of this library.
 */
export function urlAndOptions<Options extends object>(
  first: string | readonly string[] | Options,
  more: Omit<Options, "url"> | number | undefined,
): Options {
  const isUrl = typeof first === "string" || Array.isArray(first);
  if (more === undefined || typeof more === "number") {
    return (isUrl ? { url: first } : first) as Options;
  }
  if (!isUrl || !isPlain(more) || (more as { url?: unknown }).url !== undefined) {
    const message =
      "Cannot use the second argument: give a URL and an object of options without 'url', or options alone" +
      (isUrl ? "" : "; the URL is missing, perhaps because its variable is not set");
    throw new BabelQueueError("invalid_option", message);
  }
  return { ...more, url: first } as Options;
}

/**
 * Adds the options from the query of `url`. An option that is passed directly wins.
 *
 * @param given The options. A value that is not an object, or has no URL with a query, is left
 *   for the transport to check.
 * @param keys The table of the transport.
 * @param others As for {@linkcode optionsOfUrl}.
 * @returns The options, with a `url` that lacks those keys.
 * @throws {BabelQueueError} `invalid_option` for an unknown key.
 * @internal Exported for the packages of this library.
 */
export function withUrlKeys<Options extends object>(
  given: Options,
  keys: UrlKeys<Options>,
  others?: readonly string[],
): Options {
  const { url, ...explicit } = Object(given) as { url?: unknown };
  if (typeof url !== "string" || !url.includes("?")) return given;
  const options: Record<string, unknown> = optionsOfUrl(url, keys, others);
  for (const [name, value] of Object.entries(explicit)) {
    const inUrl = options[name];
    if (value !== undefined) {
      options[name] = isPlain(value) && isPlain(inUrl) ? { ...inUrl, ...value } : value;
    }
  }
  return options as Options;
}

function isPlain(value: unknown): value is object {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Reads a switch in the query of a URL.
 *
 * @param key Its key, for the message.
 * @param value Its value.
 * @throws {BabelQueueError} `invalid_option` for a value that is neither on nor off.
 * @internal Exported for the packages of this library.
 */
export function urlSwitch(key: string, value: string): boolean {
  return readSwitch(value) ?? refuse(`'${key}' must be one of 1, true, yes, on, 0, false, no, off`);
}

function decoded(value: string): string {
  try {
    return decodeURIComponent(value.replaceAll("+", " "));
  } catch {
    return refuse("its query is not percent-encoded UTF-8; '%' itself is written %25");
  }
}

function refuse(why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use option 'url': ${why}`);
}
