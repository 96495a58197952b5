/**
 * Keeps the `error` event of a user's client from ending the process.
 *
 * @module
 */

interface Emitter {
  listeners?(event: "error"): readonly unknown[];
  on?(event: "error", listener: () => void): unknown;
}

function ignore(): void {}

/**
 * Adds one listener to a client that reconnects by itself, however many stores share it. A call that fails still
 * rejects, and other listeners still get the event.
 */
export function surviveErrors(client: unknown): void {
  const emitter = client as Emitter;
  if (emitter.listeners?.("error").includes(ignore) === false) emitter.on?.("error", ignore);
}
