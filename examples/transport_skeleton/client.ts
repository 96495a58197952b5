/**
 * The interface that the skeleton transport needs from a broker's client library. A short adapter
 * can connect any real client to it, and tests can implement it without a socket.
 *
 * @module
 */

/** A message in the broker's native format. */
export interface SkeletonMessage {
  /** The body, which the broker must not alter. */
  readonly body: Uint8Array;
  /** Metadata that travels outside the body. */
  readonly properties: Readonly<Record<string, string>>;
}

/** A received message. It is _unsettled_ until it is accepted or released. */
export interface SkeletonReceived extends SkeletonMessage {
  /** Identifies the message within its session. A `bigint`, because a counter may exceed 2^53. */
  readonly tag: bigint;
}

/** A session with the broker. When it closes, its unsettled messages go to other consumers. */
export interface SkeletonSession {
  /** Appends a message to a queue, and resolves once the broker has stored it. */
  send(queue: string, message: SkeletonMessage): Promise<void>;
  /** Receives up to `max` messages, waiting up to `waitMs` for the first. Returns `[]` on abort. */
  receive(
    queue: string,
    max: number,
    waitMs: number,
    signal: AbortSignal,
  ): Promise<readonly SkeletonReceived[]>;
  /** Acknowledges a message. Returns false if the broker does not know the tag. */
  accept(queue: string, tag: bigint): Promise<boolean>;
  /** Requeues a message at the head of its queue. Returns false if the tag is unknown. */
  release(queue: string, tag: bigint): Promise<boolean>;
  /** Counts the messages in a queue. */
  count(queue: string): Promise<{ readonly ready: number; readonly unsettled: number }>;
  /** Closes the session immediately. */
  close(): void;
}

/**
 * Opens sessions. An error's `code` must be `denied` if the broker rejects the login, and `refused`
 * if it rejects a message.
 */
export interface SkeletonClient {
  /**
   * Connects, and waits for the broker's first reply.
   *
   * @param signal Aborts the attempt to connect.
   * @param lost Called if the session ends without a call to `close`.
   */
  connect(signal: AbortSignal, lost: (cause: Error) => void): Promise<SkeletonSession>;
}
