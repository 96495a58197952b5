/**
 * Detects workerd, the runtime of Cloudflare Workers.
 *
 * @module
 */

/**
 * Returns true on workerd. There, timers and I/O are cancelled when the request that started them
 * finishes, so different requests must not share them.
 */
export function isWorkerd(): boolean {
  // Not `navigator.userAgent`, which depends on the compatibility date and may be faked in tests.
  return "WebSocketPair" in globalThis;
}
