/**
 * Keeps an unhandled `error` event on the user's database or Redis client from crashing the
 * process.
 *
 * @module
 */

interface Emitter {
  listeners?(event: "error"): readonly unknown[];
  on?(event: "error", listener: () => void): unknown;
}

function ignore(): void {}

/**
 * Adds a no-op `error` listener to a client that reconnects by itself. The listener is added once,
 * even if stores share the client. Failed calls still reject, and other listeners get the event.
 */
export function ignoreErrorEvents(client: unknown): void {
  const emitter = client as Emitter;
  if (emitter.listeners?.("error").includes(ignore) === false) emitter.on?.("error", ignore);
}
