/**
 * One Redis command over HTTP: a POST of a JSON array, answered by `{ result }` or `{ error }`.
 *
 * @module
 */

import { ConnectionError, messageOf } from "@bq/core/transport";
import { isKeyRefused, isLoginRefused } from "../errors.ts";

/** Upstash reports a spent quota as the failure of a command, with the status 400. */
const QUOTA_SPENT =
  /\b(requests?|bandwidth) limit exceeded|quota exceeded|database has been (suspended|temporarily)/i;
/** A token that may not run the commands of a publish at all, such as a read-only one. */
const CANNOT_PUBLISH = /^NOPERM .* '(rpush|eval)' command/i;

/** What the HTTP service has answered. */
export interface HttpAnswer {
  readonly status: number;
  readonly result: unknown;
  readonly hasError: boolean;
  /** The error without the token, or else the status. */
  readonly text: string;
}

/** @throws {ConnectionError} when no answer comes. The command may have run. */
export async function post(
  url: string,
  token: string,
  body: string,
  signal: AbortSignal,
): Promise<HttpAnswer> {
  const headers = {
    "authorization": `Bearer ${token}`,
    "content-type": "application/json",
    "upstash-encoding": "base64",
  };
  const request = { method: "POST", headers, body, redirect: "manual", signal } as const;
  const response = await fetch(url, request).catch((cause) => {
    throw new ConnectionError(`no answer: ${messageOf(cause)}`, { cause });
  });
  const { status } = response;
  const { result, error } = Object(await response.json().catch(() => {}));
  const text = typeof error === "string" ? masked(error, token) : `HTTP status ${status}`;
  return { status, result, hasError: error !== undefined, text };
}

/** A gateway may quote the token. One of a few letters would also match inside the words of Redis. */
function masked(text: string, token: string): string {
  return token.length < 4 ? text : text.replaceAll(token, "***");
}

/** Returns the error of an answer without a valid result. After a `ConnectionError` the command may have run. */
export function failureOf({ status, hasError, text }: HttpAnswer): Error {
  // A gateway can fail after Redis has run the command.
  if (status >= 500 || (status < 300 && !hasError)) {
    return new ConnectionError(`no reply from Redis: ${text}`);
  }
  const denied = status === 401 || status === 403;
  const reply = denied ? `DENIED by HTTP status ${status}: check the token in 'credentials'` : text;
  // The outbox reads this mark, and waits instead of counting the refusal against each row.
  const refusesAll = denied
    ? !isKeyRefused(text)
    : isLoginRefused(text) || CANNOT_PUBLISH.test(text) || QUOTA_SPENT.test(text);
  return Object.assign(new Error(reply), { name: "ReplyError", refusesAll });
}
