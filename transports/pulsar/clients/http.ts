/**
 * Sends requests to the broker's HTTP interface, which serves the admin API and topic lookups. Also
 * provides the token and the request options, which the WebSocket handshake needs too.
 *
 * @module
 */

import { askCredentials, ConnectionError, raceAbort, unwrap } from "@bq/core/transport";
import {
  AbsentError,
  FORBIDDEN,
  isRefusal,
  NOT_FOUND,
  reasonOf,
  RedirectError,
  StatusError,
  TEMPORARY_REDIRECT,
  UNAUTHORIZED,
} from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";

const MAX_REDIRECTS = 10;
/** The broker answers 401 with this text, and not 403, if a valid token is missing a permission. */
const NOT_PERMITTED_PATTERN = /"reason":"Unauthorized to/;
/**
 * Matches the body of a 404 that means "no such topic or resource". A proxy with no broker behind
 * it also answers 404, but gives no reason. A missing namespace or tenant is a real error.
 */
const ABSENT_RESOURCE_PATTERN = /"reason":"(?!Namespace|Tenant|Policies)/i;

/** Gets the token from the `credentials` option. Errors never include the token. */
export async function getToken(
  { credentials }: ResolvedOptions,
  signal: AbortSignal,
): Promise<string | undefined> {
  if (credentials === undefined) return undefined;
  const { username, password } = await raceAbort(askCredentials(credentials, signal), signal);
  // Strip whitespace and quotes. A token that was read from a file ends with a line break.
  const token = unwrap(password);
  if (username === undefined && /^[!-~]+$/.test(token)) return token;
  // A function may return a valid token next time, so only a fixed token or a `username` is fatal.
  throw new ConnectionError(
    "Cannot use 'credentials': for Pulsar, 'password' must be a token of visible ASCII " +
      "characters, and 'username' must not be set",
    { fatal: typeof credentials !== "function" || username !== undefined },
  );
}

/** Builds the options for `fetch` and `WebSocket`: `clientOptions`, plus the token and headers. */
export function requestOptions(
  { clientOptions }: ResolvedOptions,
  token: string | undefined,
  extraHeaders: Readonly<Record<string, string>> = {},
): Readonly<Record<string, unknown>> {
  const authHeader = token === undefined ? {} : { authorization: `Bearer ${token}` };
  return {
    ...clientOptions,
    headers: { ...clientOptions.headers, ...authHeader, ...extraHeaders },
  };
}

/**
 * Fetches a JSON document. Returns undefined for an empty response.
 *
 * @throws {StatusError} when the broker answers with an error.
 */
export async function getJson<T>(
  options: ResolvedOptions,
  path: string,
  signal: AbortSignal,
  maxRedirects: number = MAX_REDIRECTS,
): Promise<T | undefined> {
  const { text } = await get(options, path, signal, maxRedirects);
  return text === "" ? undefined : JSON.parse(text);
}

/**
 * Fetches the body and headers of a resource.
 *
 * @throws {StatusError} when the broker answers with an error.
 */
export function get(
  options: ResolvedOptions,
  path: string,
  signal: AbortSignal,
  maxRedirects: number = MAX_REDIRECTS,
): Promise<{ readonly text: string; readonly headers: Headers }> {
  return requestWithFailover(options, path, signal, maxRedirects);
}

/**
 * Replaces a resource with a JSON document.
 *
 * @throws {StatusError} when the broker answers with an error.
 */
export async function put(
  options: ResolvedOptions,
  path: string,
  value: object,
  signal: AbortSignal,
): Promise<void> {
  await requestWithFailover(options, path, signal, MAX_REDIRECTS, JSON.stringify(value));
}

/** Sends a GET, or a PUT if there is a `body`, failing over between the hosts of `adminUrl`. */
async function requestWithFailover(
  options: ResolvedOptions,
  path: string,
  signal: AbortSignal,
  maxRedirects: number,
  body?: string,
): ReturnType<typeof get> {
  // Do not let `fetch` pool connections. After a network failure, each half-open connection in the
  // pool would cost a full timeout.
  const headers = { connection: "close", ...(body && { "content-type": "application/json" }) };
  const init = {
    ...requestOptions(options, await getToken(options, signal), headers),
    ...(body && { method: "PUT", body }),
  };
  const [scheme] = options.adminUrl!.split(":");
  return await options.adminHosts.requestWithFailover(
    signal,
    (address) =>
      fetchWithRedirects(
        new URL(path, `${scheme}://${address}`),
        { ...init, signal },
        maxRedirects,
      ),
  );
}

/**
 * A cluster redirects a request to the broker that owns the topic. `fetch` would drop the token
 * when it followed that redirect, so this function follows it instead.
 *
 * @throws {RedirectError} for any failure after a redirect, except a refusal (400 to 404).
 */
async function fetchWithRedirects(
  url: URL,
  init: RequestInit,
  maxRedirects: number,
): ReturnType<typeof get> {
  let redirects = 0;
  try {
    for (;;) {
      const response = await fetch(url, { ...init, redirect: "manual" });
      const { ok, status, headers } = response;
      const text = await response.text();
      if (ok) return { text, headers };
      if (status !== TEMPORARY_REDIRECT || redirects === maxRedirects) {
        throw toStatusError(status, text);
      }
      const previousProtocol = url.protocol;
      url = new URL(headers.get("location") ?? "", url);
      redirects++;
      if (url.protocol !== previousProtocol && url.protocol !== "https:") {
        throw new Error("that address does not use TLS");
      }
    }
  } catch (cause) {
    if (redirects === 0 || isRefusal(cause)) throw cause;
    const reason = init.signal?.aborted ? "no response arrived" : reasonOf(cause);
    throw new RedirectError(`the broker's redirect to ${url.origin} failed: ${reason}`, { cause });
  }
}

function toStatusError(status: number, body: string): StatusError {
  if (status === NOT_FOUND && ABSENT_RESOURCE_PATTERN.test(body)) return new AbsentError();
  const isForbidden = status === UNAUTHORIZED && NOT_PERMITTED_PATTERN.test(body);
  return new StatusError(isForbidden ? FORBIDDEN : status, "the HTTP request failed");
}
