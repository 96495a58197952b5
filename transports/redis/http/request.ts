/**
 * Sends one Redis command over HTTP, and classifies failures. The request is a POST of the command
 * as a JSON array, and the response is `{ result }` or `{ error }`.
 *
 * @module
 */

import { ConnectionError, markRefusal, messageOf } from "@bq/core/transport";
import { isKeyRefused, isLoginRefused } from "../errors.ts";

/** Upstash reports an exhausted quota as a failed command, with status 400. */
const QUOTA_EXCEEDED =
  /\b(requests?|bandwidth) limit exceeded|quota exceeded|database has been (suspended|temporarily)/i;
/** The error for a token that may not run the publish commands, such as a read-only token. */
const PUBLISH_FORBIDDEN = /^NOPERM .* '(rpush|eval)' command/i;

/** The parsed response of the HTTP service. */
export interface HttpResponse {
  readonly status: number;
  /** The command's reply, with strings in Base64, or undefined if the response has none. */
  readonly result: unknown;
  readonly hasError: boolean;
  /** The error message with the token masked, or the HTTP status if there is no message. */
  readonly text: string;
}

/** @throws {ConnectionError} if no response arrives. The command may still have run. */
export async function post(
  url: string,
  token: string,
  body: string,
  signal: AbortSignal,
): Promise<HttpResponse> {
  const headers = {
    "authorization": `Bearer ${token}`,
    "content-type": "application/json",
    "upstash-encoding": "base64",
  };
  const requestInit = { method: "POST", headers, body, redirect: "manual", signal } as const;
  const response = await fetch(url, requestInit).catch((cause) => {
    throw new ConnectionError(`no answer: ${messageOf(cause)}`, { cause });
  });
  const { status } = response;
  const { result, error } = Object(await response.json().catch(() => {}));
  const errorText = typeof error === "string" ? maskToken(error, token) : `HTTP status ${status}`;
  return { status, result, hasError: error !== undefined, text: errorText };
}

/**
 * Hides the token, which a gateway may quote in its error. A very short token is not masked,
 * because it would also match parts of ordinary words.
 */
function maskToken(text: string, token: string): string {
  return token.length < 4 ? text : text.replaceAll(token, "***");
}

/**
 * Returns the error for a response that has no valid result. A `ConnectionError` means that the
 * command may have run. A refusal is named `ReplyError`, like an error reply in ioredis.
 */
export function errorFromResponse({ status, hasError, text }: HttpResponse): Error {
  // A gateway can fail after Redis has run the command.
  if (status >= 500 || (status < 300 && !hasError)) {
    return new ConnectionError(`no reply from Redis: ${text}`);
  }
  const isDenied = status === 401 || status === 403;
  const message = isDenied
    ? `DENIED by HTTP status ${status}: check the token in 'credentials'`
    : text;
  // All commands go to one URL, so a redirect or a missing route affects them all.
  const isMisrouted = (status >= 300 && status < 400) || status === 404 || status === 405;
  // A denial of one key is no outage, because other queues may still work.
  const isOutage = isDenied
    ? !isKeyRefused(text)
    : isMisrouted || isLoginRefused(text) || PUBLISH_FORBIDDEN.test(text) ||
      QUOTA_EXCEEDED.test(text);
  const error = Object.assign(new Error(message), { name: "ReplyError" });
  return isOutage ? markRefusal(error, "outage") : error;
}
