/**
 * The client interface that the transport needs. A short adapter fits any real client, and tests
 * need no socket.
 *
 * @module
 */

/** A message in the broker's own form: bytes, and texts beside them. */
export interface SkeletonMessage {
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** Properties beside the body. */
  readonly properties: Readonly<Record<string, string>>;
}

/** A received message, unsettled until it is accepted or released. */
export interface SkeletonReceived extends SkeletonMessage {
  /** Names it within its session. A bigint, because a counter may pass 2^53. */
  readonly tag: bigint;
}

/** One session with the broker. When it ends, the broker gives unsettled messages to other consumers. */
export interface SkeletonSession {
  /** Sends a message to the tail of a queue; resolves when the broker has stored it. */
  send(queue: string, message: SkeletonMessage): Promise<void>;
  /** Receives up to `max` messages, waiting up to `waitMs` for the first; `[]` when aborted. */
  receive(
    queue: string,
    max: number,
    waitMs: number,
    signal: AbortSignal,
  ): Promise<readonly SkeletonReceived[]>;
  /** Ends a message; false when the broker has no such tag. */
  accept(queue: string, tag: bigint): Promise<boolean>;
  /** Returns a message back to the head of its queue; false when the broker has no such tag. */
  release(queue: string, tag: bigint): Promise<boolean>;
  /** Counts a queue. */
  count(queue: string): Promise<{ readonly ready: number; readonly unsettled: number }>;
  /** Ends the session at once. */
  close(): void;
}

/** Makes sessions. An error has the `code` `denied` for a login and `refused` for a message that is not taken. */
export interface SkeletonClient {
  /**
   * Connects, and waits for the broker's first answer.
   *
   * @param signal Ends the attempt.
   * @param lost Called when the session ends by itself.
   */
  connect(signal: AbortSignal, lost: (cause: Error) => void): Promise<SkeletonSession>;
}
