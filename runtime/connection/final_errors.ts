/**
 * Decides whether a failure to connect or to receive is worth retrying. Two kinds are not:
 *
 * - A _final error_: a fatal `ConnectionError`, a missing permission, or a misuse of this library.
 * - A _program error_: a bug such as a `TypeError`, even if a transport has wrapped it.
 *
 * A program error from a transport usually means a bug or a broken bundle, so it becomes a fatal
 * `ConnectionError`.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { codeOf, isInstanceOf, messageOf, orUndefined, typeNameOf } from "../../core/thrown.ts";
import { permissionError } from "../../internal/util/permission.ts";

/** `SyntaxError` is left out, because `JSON.parse` throws it for a proxy's error page. */
const PROGRAM_ERROR_NAMES: readonly string[] = ["TypeError", "ReferenceError", "RangeError"];

/** `fetch` and `WebSocket` report a network failure as a `TypeError` with one of these messages. */
const NETWORK_FAILURE_MESSAGE =
  /^(fetch failed|failed to fetch|load failed|terminated|error (sending|reading)|network ?error)|\b(connection|socket) (was |is )?(closed|lost|reset|refused|error)|unable to connect/i;

/** The platform's codes for an invalid call. Others, such as `ECONNRESET`, are network faults. */
const INVALID_CALL_CODE = /^ERR_(INVALID_(ARG|URL|THIS)|MISSING_ARGS|OUT_OF_RANGE|SOCKET_BAD_PORT)/;

/** Maximum number of errors that are examined in a chain of `cause`s. */
const MAX_CAUSE_DEPTH = 8;

/** A worker stops after this many consecutive program errors that were thrown directly. */
const MAX_UNWRAPPED_PROGRAM_ERRORS = 3;

/** The limit for program errors that a transport has wrapped. It allows up to 51 s of backoff. */
const MAX_WRAPPED_PROGRAM_ERRORS = 10;

/** This library's error codes for a caller's mistake, which a retry cannot fix. */
const MISUSE_CODES: readonly string[] = ["closed", "invalid_option", "unsupported"];

/**
 * Returns the error to throw if `error` is final, or undefined if a retry may help.
 *
 * @param action What failed, for instance `connect to 'redis'`.
 */
export function finalError(error: Error, action: string): Error | undefined {
  // `orUndefined` guards the reads below, because a getter of a foreign error may throw.
  const missingPermission = permissionError(action, error);
  // Do not replace an error that is already fatal, or already names the missing Deno flag.
  const isAlreadyExplained = orUndefined(() =>
    isInstanceOf(error, ConnectionError) && (error.fatal || error.message.includes("--allow-"))
  );
  if (missingPermission !== undefined && !isAlreadyExplained) return missingPermission;
  const code = codeOf(error);
  const isFinal = missingPermission !== undefined ||
    (code === "connection" && orUndefined(() => (error as ConnectionError).fatal) === true) ||
    // The errors of a broker's client library may have these codes too, so check the name.
    (MISUSE_CODES.includes(code as string) && orUndefined(() => error.name) === "BabelQueueError");
  return isFinal ? error : undefined;
}

/**
 * Returns a fatal error if `error` or one of its causes is a program error, or else undefined.
 *
 * @param action What failed, for instance `connect to 'redis'`.
 */
export function programError(action: string, error: unknown): ConnectionError | undefined {
  let cause = error;
  for (let depth = 0; depth < MAX_CAUSE_DEPTH && cause !== undefined; depth++) {
    const name = typeNameOf(cause);
    if (PROGRAM_ERROR_NAMES.includes(name)) {
      if (isNetworkFailure(cause)) return undefined;
      const message = `Cannot ${action}: programming error: ${name}: ${messageOf(cause)}`;
      return new ConnectionError(message, { fatal: true, cause });
    }
    cause = orUndefined(() => (cause as Error).cause);
  }
  return undefined;
}

/**
 * Counts consecutive program errors in a running worker. A broker's client library can throw a
 * `TypeError` while it loses its connection, so only a repeated program error stops the worker.
 */
export class ProgramErrorCounter {
  #consecutiveCount = 0;

  /**
   * Records a failure. Returns a fatal error once program errors have repeated often enough.
   *
   * @param earlierFailures The number of failures since the last success, excluding this one.
   */
  recordFailure(
    action: string,
    error: Error,
    earlierFailures: number,
  ): ConnectionError | undefined {
    const fatalError = programError(action, error);
    // Successes are not reported here, but they zero `earlierFailures`, which resets the count.
    this.#consecutiveCount = fatalError === undefined
      ? 0
      : Math.min(this.#consecutiveCount, earlierFailures) + 1;
    const limit = fatalError?.cause === error
      ? MAX_UNWRAPPED_PROGRAM_ERRORS
      : MAX_WRAPPED_PROGRAM_ERRORS;
    return this.#consecutiveCount >= limit ? fatalError : undefined;
  }
}

function isNetworkFailure(error: unknown): boolean {
  const code = codeOf(error);
  if (typeof code === "string") return !INVALID_CALL_CODE.test(code);
  return NETWORK_FAILURE_MESSAGE.test(messageOf(error));
}
