/**
 * Recognises workerd, the platform of Cloudflare Workers.
 *
 * @module
 */

/**
 * Returns true on workerd. Its timers and I/O end with the request that started them, so the work of several
 * requests must not share them.
 */
export function isWorkerd(): boolean {
  // `navigator.userAgent` depends on the compatibility date, and the code of tests may fake it.
  return "WebSocketPair" in globalThis;
}
