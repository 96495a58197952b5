/**
 * Recognises errors that prove that an HTTP request never left this process, so that a transport
 * can report a definite failure instead of an uncertain outcome.
 *
 * @module
 */

/** The error codes of Node and Bun for a failed DNS lookup, connect or certificate check. */
const CONNECT_ERROR_CODE =
  /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|ConnectionRefused|FailedToOpenSocket)$|CERT/;
/** On Deno, only the error message shows that the request failed while connecting. */
const DENO_CONNECT_ERROR_MESSAGE = "client error (Connect)";
const MAX_CAUSE_DEPTH = 5;

/**
 * Returns true if a request failed before it had a connection, so the server cannot have seen it.
 *
 * @param error The error from `fetch` or `node:http`. Its `cause` chain is searched too.
 * @internal Exported for the packages of this library.
 */
export function neverConnected(error: unknown): boolean {
  for (let depth = 0; depth < MAX_CAUSE_DEPTH && error !== undefined; depth++) {
    const { code, syscall, message, cause } = Object(error);
    if (
      CONNECT_ERROR_CODE.test(code) || syscall === "connect" ||
      String(message).includes(DENO_CONNECT_ERROR_MESSAGE)
    ) return true;
    error = cause;
  }
  return false;
}
