/**
 * Recognises the errors with which an HTTP request ends before it has left this process.
 *
 * @module
 */

/** Codes of Node and Bun for a failed name lookup, connect or certificate check. */
const CODES =
  /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|ConnectionRefused|FailedToOpenSocket)$|CERT/;
/** Deno names the phase only in the text. */
const TEXT = "client error (Connect)";
const MAX_CAUSES = 5;

/**
 * Returns true when a request failed before a connection existed, so that the server cannot have it.
 *
 * @param error What `fetch` or `node:http` threw.
 * @internal Exported for the packages of this library.
 */
export function neverConnected(error: unknown): boolean {
  for (let depth = 0; depth < MAX_CAUSES && error !== undefined; depth++) {
    const { code, syscall, message, cause } = Object(error);
    if (CODES.test(code) || syscall === "connect" || String(message).includes(TEXT)) return true;
    error = cause;
  }
  return false;
}
