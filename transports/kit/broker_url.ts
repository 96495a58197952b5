/**
 * Parses the URL of a broker for the transports. Every part is percent-decoded as UTF-8, and the
 * result is the same on every platform.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { slipOf, unwrapLines } from "../../internal/util/typed_text.ts";

/** Describes the URLs that a transport accepts. */
export interface BrokerUrlForm {
  /**
   * The name of the option that holds the URL, for error messages.
   *
   * @default {"url"}
   */
  readonly option?: string;
  /** The expected format, for error messages, such as `redis://host:port/db`. */
  readonly form: string;
  /** The accepted schemes, without the colon. */
  readonly schemes: readonly string[];
  /**
   * True if the URL may list several hosts, separated by commas.
   *
   * @default {false}
   */
  readonly manyHosts?: boolean;
}

/** One host in a broker's URL. */
export interface BrokerHost {
  /** The host name or address, without brackets. Empty if the URL has no host. */
  readonly host: string;
  /** The port, or undefined if the URL has none. */
  readonly port: number | undefined;
}

/** The decoded parts of a broker's URL. */
export interface BrokerUrl {
  /** The scheme, without the colon, in lower case. */
  readonly scheme: string;
  /** The user name, or undefined if the URL has none. */
  readonly username: string | undefined;
  /** The password, or undefined if no colon follows the user name. */
  readonly password: string | undefined;
  /** The hosts, at least one. */
  readonly hosts: readonly [BrokerHost, ...BrokerHost[]];
  /** The text after the slash that follows the host, or undefined if there is no slash. */
  readonly path: string | undefined;
  /** The query parameters. If a name is repeated, its first value is used. */
  readonly query: ReadonlyMap<string, string>;
}

/** Captures, in order: scheme, login (`user:password`), hosts, path, query and fragment. */
const URL_PATTERN =
  /^([a-z][a-z0-9+.-]*):\/\/(?:([^/?#]*)@)?([^/?#]*)(?:\/([^?#]*))?(?:\?([^#]*))?(#.*)?$/is;
const HOST_AND_PORT_PATTERN = /^(\[[^\]]*\]|[^:[\]]*)(?::([0-9]*))?$/;
const MAX_PORT = 65_535;
const AT_SIGN_IN_QUERY_KEY_PATTERN = /(?:^|&)[^=&]*@/;
/** Matches a secret parameter that was appended to a query with `?` or `;` instead of `&`. */
const SECOND_QUERY_PATTERN = /[?;]\w*(?:token|password)=/i;

/**
 * Removes the line breaks in a URL or connection string, and any whitespace and quotes around it.
 *
 * A line break that is part of a password must be written as `%0A`, and a quote or space at the end
 * of the URL as `%22`, `%27` or `%20`.
 *
 * @param option The name of the option that holds the URL, for error messages.
 * @param url The option's value, as the user supplied it.
 * @returns The URL, ready to be parsed.
 * @throws {BabelQueueError} `invalid_option` if a stray character remains, such as an unmatched
 *   quote.
 */
export function cleanUrl(option: string, url: string): string {
  const cleaned = unwrapLines(url);
  const problem = slipOf(cleaned);
  if (problem === undefined) return cleaned;
  throw new BabelQueueError("invalid_option", `Cannot use option '${option}': it ${problem}`);
}

/**
 * Cleans a broker's URL with {@linkcode cleanUrl}, and parses it. Errors never quote the URL,
 * because it may contain a password.
 *
 * @param url The URL, as the user supplied it.
 * @param form The accepted schemes and number of hosts, and the wording for error messages.
 * @returns The URL's parts, percent-decoded.
 * @throws {BabelQueueError} `invalid_option` if the URL does not match `form`, or has an invalid
 *   percent escape.
 */
export function readBrokerUrl(url: string, form: BrokerUrlForm): BrokerUrl {
  const refuse = (reason: string): never => {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option '${form.option ?? "url"}': ${reason}`,
    );
  };
  const match = URL_PATTERN.exec(cleanUrl(form.option ?? "url", url));
  const scheme = match?.[1]?.toLowerCase() ?? "";
  if (match === null || !form.schemes.includes(scheme)) {
    return refuse(`it must be a URL of the form ${form.form}`);
  }
  const [, , login, hostList = "", path, query, fragment] = match;
  const decode = (part: string, partName: string): string => {
    try {
      return decodeURIComponent(part);
    } catch {
      return refuse(
        `the URL's ${partName} is not valid percent-encoded UTF-8; write a literal '%' as %25`,
      );
    }
  };
  // A fragment, or an '@' in the path, most likely comes from a password with an unescaped '#' or
  // '/', which has cut the host short. However, a RabbitMQ virtual host may be named `team@prod`.
  // With a ':', such a path more likely contains the real `host:port`, or a second URL.
  if (fragment !== undefined) refuse(describeUnescaped("#"));
  const mayBeVirtualHost = /^amqps?$/.test(scheme) && login !== undefined && !path?.includes(":");
  if (path?.includes("@") && !mayBeVirtualHost) refuse(describeUnescaped("/"));
  const queryMistake = findQueryMistake(query ?? "");
  if (queryMistake !== undefined) refuse(queryMistake);
  const colonIndex = login?.indexOf(":") ?? -1;
  const user = colonIndex < 0 ? login : login!.slice(0, colonIndex);
  const addresses = form.manyHosts ? hostList.split(",") : [hostList];
  const hosts = addresses.map((address) => parseHostAndPort(address, decode, refuse));
  return {
    scheme,
    username: user === undefined ? undefined : decode(user, "user"),
    password: colonIndex < 0 ? undefined : decode(login!.slice(colonIndex + 1), "password"),
    hosts: hosts as [BrokerHost, ...BrokerHost[]],
    path: path === undefined ? undefined : decode(path, "path"),
    query: parseQuery(query ?? "", decode),
  };
}

/**
 * Detects the typing mistakes that put a secret into a query's key or into another key's value,
 * where an error or a log would show it.
 *
 * @param query The query or a part of it, not yet decoded.
 * @returns The reason to refuse the URL, which quotes nothing, or undefined if there is none.
 */
export function findQueryMistake(query: string): string | undefined {
  // Such a key is most likely the end of a password with an unescaped '?'. A value may contain '@'.
  if (AT_SIGN_IN_QUERY_KEY_PATTERN.test(query)) return describeUnescaped("?");
  if (!SECOND_QUERY_PATTERN.test(query)) return undefined;
  return "the URL has a ';' or a second '?' before a token or password. Separate query parameters " +
    "with '&'. Inside a query value, write ';' as %3B and '?' as %3F";
}

function describeUnescaped(delimiter: string): string {
  return `the URL has an unescaped '${delimiter}' that may cause the wrong part to be read as ` +
    "the host. Inside a username, password, path or query value, write '/' as %2F, '#' as %23, " +
    "'?' as %3F and '@' as %40";
}

function parseHostAndPort(
  address: string,
  decode: (part: string, partName: string) => string,
  refuse: (reason: string) => never,
): BrokerHost {
  const [, host, port] = HOST_AND_PORT_PATTERN.exec(address) ?? [];
  if (host === undefined) {
    return refuse(
      "the URL's host must have the form host, host:port or [IPv6]:port; in the username and " +
        "password, write ':' as %3A, '/' as %2F, '?' as %3F, '#' as %23 and '@' as %40",
    );
  }
  const portNumber = port ? Number(port) : undefined;
  if (portNumber !== undefined && !(portNumber >= 1 && portNumber <= MAX_PORT)) {
    return refuse(`the URL's port must be from 1 to ${MAX_PORT}, but is ${portNumber}`);
  }
  return { host: host === "" ? "" : normalizeHost(decode(host, "host"), refuse), port: portNumber };
}

/** Validates a host, converts an international name to Punycode, and removes IPv6 brackets. */
function normalizeHost(host: string, refuse: (reason: string) => never): string {
  // `URL` fully parses a host only for schemes that it knows, so borrow `http`. If the path is not
  // just "/", the decoded host contained a path separator. `URL` accepts `host&token=secret`, in
  // which the query is missing its '?'.
  const httpUrl = `http://${host}/`;
  if (host.includes("=") || !URL.canParse(httpUrl) || new URL(httpUrl).pathname !== "/") {
    return refuse("the URL's host is not a valid hostname or IP address");
  }
  return new URL(httpUrl).hostname.replace(/^\[|\]$/g, "");
}

/** Parses a query string, in which `+` stands for a space as usual. */
function parseQuery(
  query: string,
  decode: (part: string, partName: string) => string,
): ReadonlyMap<string, string> {
  const parameters = new Map<string, string>();
  for (const pair of query.split("&")) {
    if (pair === "") continue;
    const equalsIndex = pair.indexOf("=");
    const [name, value] = (equalsIndex < 0 ? [pair, ""] : [
      pair.slice(0, equalsIndex),
      pair.slice(equalsIndex + 1),
    ]).map((part) => decode(part.replaceAll("+", " "), "query"));
    if (!parameters.has(name!)) parameters.set(name!, value!);
  }
  return parameters;
}
