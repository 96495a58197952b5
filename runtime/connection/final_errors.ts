/**
 * Recognises errors that no further try can help, also a `TypeError` of the program that a transport has wrapped.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { codeOf, isA, messageOf, orUndefined, typeNameOf } from "../../core/thrown.ts";
import { permissionError } from "../../internal/util/permission.ts";

/** `SyntaxError` is absent: `JSON.parse` throws it for the error page of a proxy. */
const NAMES: readonly string[] = ["TypeError", "ReferenceError", "RangeError"];

/** Texts of the `TypeError` with which `fetch` and `WebSocket` report a failure of the network. */
const NETWORK =
  /^(fetch failed|failed to fetch|load failed|terminated|error (sending|reading)|network ?error)|\b(connection|socket) (was |is )?(closed|lost|reset|refused|error)|unable to connect/i;

/** The platform's codes for a wrong call. Other codes, such as `ECONNRESET`, come from the network. */
const WRONG_CALL = /^ERR_(INVALID_(ARG|URL|THIS)|MISSING_ARGS|OUT_OF_RANGE|SOCKET_BAD_PORT)/;

/** Errors that are looked at behind an error. */
const MAX_CAUSES = 8;

/** Errors of the program in a row that end a worker. */
const MAX_IN_A_ROW = 3;

/** The same where the transport reports them as trouble of the connection: up to 51 s of backoff. */
const MAX_WRAPPED_IN_A_ROW = 10;

/** The codes of programming errors, which a retry cannot cure. */
const MISTAKES: readonly string[] = ["closed", "invalid_option", "unsupported"];

/**
 * The error to end with where trying again cannot help; undefined where it can.
 *
 * @param error What was met.
 * @param doing What could not be done, for instance `connect to 'redis'`.
 */
export function finalError(error: Error, doing: string): Error | undefined {
  const refused = permissionError(doing, error);
  const warned = orUndefined(() =>
    isA(error, ConnectionError) && (error.fatal || error.message.includes("--allow-"))
  );
  if (refused !== undefined && !warned) return refused;
  const code = codeOf(error);
  const final = refused !== undefined ||
    (code === "connection" && orUndefined(() => (error as ConnectionError).fatal) === true) ||
    // A client's own errors may have such a code too.
    (MISTAKES.includes(code as string) && orUndefined(() => error.name) === "BabelQueueError");
  return final ? error : undefined;
}

/**
 * The fatal error for an error of the program; undefined for any other error.
 *
 * @param doing What could not be done, for instance `connect to 'redis'`.
 * @param error What was thrown.
 */
export function programError(doing: string, error: unknown): ConnectionError | undefined {
  let cause = error;
  for (let looked = 0; looked < MAX_CAUSES && cause !== undefined; looked++) {
    const name = typeNameOf(cause);
    if (NAMES.includes(name)) {
      if (isOfNetwork(cause)) return undefined;
      const text = `Cannot ${doing}: the program has an error: ${name}: ${messageOf(cause)}`;
      return new ConnectionError(text, { fatal: true, cause });
    }
    cause = orUndefined(() => (cause as Error).cause);
  }
  return undefined;
}

/**
 * Counts the errors of the program in the failures of a running worker. A broker's client can throw a
 * `TypeError` while it loses its connection, so only an error that repeats ends the worker.
 */
export class ProgramErrors {
  #inARow = 0;

  /**
   * The fatal error once it has repeated; undefined until then.
   *
   * @param doing What could not be done.
   * @param error What was thrown.
   * @param failures The failures since the last success, without this one.
   */
  lasting(doing: string, error: Error, failures: number): ConnectionError | undefined {
    const found = programError(doing, error);
    this.#inARow = found === undefined ? 0 : Math.min(this.#inARow, failures) + 1;
    const limit = found?.cause === error ? MAX_IN_A_ROW : MAX_WRAPPED_IN_A_ROW;
    return this.#inARow >= limit ? found : undefined;
  }
}

function isOfNetwork(error: unknown): boolean {
  const code = codeOf(error);
  if (typeof code === "string") return !WRONG_CALL.test(code);
  return NETWORK.test(messageOf(error));
}
