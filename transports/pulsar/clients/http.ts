/**
 * Requests to the broker's HTTP interface, and the token that they share with the WebSocket handshake.
 *
 * @module
 */

import { askCredentials, ConnectionError, firstOf, unwrap } from "@bq/core/transport";
import {
  AbsentError,
  FORBIDDEN,
  NOT_FOUND,
  StatusError,
  TEMPORARY_REDIRECT,
  UNAUTHORIZED,
} from "../errors.ts";
import type { ResolvedOptions } from "../options.ts";

const MAX_REDIRECTS = 10;
/** The broker answers 401 with this text to a valid token whose role lacks a permission. */
const NOT_PERMITTED = /"reason":"Unauthorized to/;
/** The broker gives a reason with a 404. A proxy that has no broker gives none, and a missing namespace is a fault. */
const ABSENT = /"reason":"(?!Namespace|Tenant|Policies)/i;

/** Asks the option `credentials` for the token. No error contains the token. */
export async function askToken(
  { credentials }: ResolvedOptions,
  signal: AbortSignal,
): Promise<string | undefined> {
  if (credentials === undefined) return undefined;
  const { username, password } = await firstOf(askCredentials(credentials, signal), signal);
  // A token from a file ends with a line break.
  const token = unwrap(password);
  if (username === undefined && /^[!-~]+$/.test(token)) return token;
  throw new ConnectionError(
    "Cannot use 'credentials': Pulsar takes a token of visible ASCII characters as 'password', and no 'username'",
    { fatal: typeof credentials !== "function" || username !== undefined },
  );
}

/** The options of `fetch` and of `WebSocket`: `clientOptions`, the token as a header, and `more` headers. */
export function requestOptions(
  { clientOptions }: ResolvedOptions,
  token: string | undefined,
  more: Readonly<Record<string, string>> = {},
): Readonly<Record<string, unknown>> {
  const login = token === undefined ? {} : { authorization: `Bearer ${token}` };
  return { ...clientOptions, headers: { ...clientOptions.headers, ...login, ...more } };
}

/**
 * Gets a JSON document; undefined for an empty answer.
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
 * Gets the body and the headers of a resource.
 *
 * @throws {StatusError} when the broker answers with an error.
 */
export function get(
  options: ResolvedOptions,
  path: string,
  signal: AbortSignal,
  maxRedirects: number = MAX_REDIRECTS,
): Promise<{ readonly text: string; readonly headers: Headers }> {
  return request(options, path, signal, maxRedirects);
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
  await request(options, path, signal, MAX_REDIRECTS, JSON.stringify(value));
}

async function request(
  options: ResolvedOptions,
  path: string,
  signal: AbortSignal,
  maxRedirects: number,
  body?: string,
): ReturnType<typeof get> {
  // After a network fault, each half-open connection in the pool of `fetch` would cost a whole timeout.
  const headers = { connection: "close", ...(body && { "content-type": "application/json" }) };
  const init = {
    ...requestOptions(options, await askToken(options, signal), headers),
    ...(body && { method: "PUT", body }),
  };
  const [scheme] = options.adminUrl!.split(":");
  return await options.adminHosts.ask(
    signal,
    (address) => follow(new URL(path, `${scheme}://${address}`), { ...init, signal }, maxRedirects),
  );
}

async function follow(url: URL, init: RequestInit, maxRedirects: number): ReturnType<typeof get> {
  for (let redirects = 0;; redirects++) {
    // A cluster redirects to the broker that owns the topic, and `fetch` would drop the token there.
    const response = await fetch(url, { ...init, redirect: "manual" });
    const { ok, status, headers } = response;
    const text = await response.text();
    if (ok) return { text, headers };
    if (status !== TEMPORARY_REDIRECT || redirects === maxRedirects) {
      const forbidden = status === UNAUTHORIZED && NOT_PERMITTED.test(text);
      if (status === NOT_FOUND && ABSENT.test(text)) throw new AbsentError();
      throw new StatusError(forbidden ? FORBIDDEN : status, "the HTTP request failed");
    }
    const next = new URL(headers.get("location") ?? "", url);
    if (next.protocol !== url.protocol && next.protocol !== "https:") {
      throw new Error(`the broker redirects to ${next.origin}, which has no TLS`);
    }
    url = next;
  }
}
