/**
 * Interfaces for publishing a message as an object that supplies its own URN and payload.
 *
 * @module
 */

/** A message that can continue an existing trace. */
// Contract: C95.
export interface HasTraceId {
  /** Returns the trace id to continue. Null, undefined or a blank string starts a new trace. */
  getBabelTraceId?(): string | null | undefined;
}

/** A message that supplies its own URN and payload. Any object with these methods will do. */
// Contract: C95.
export interface PolyglotMessage extends HasTraceId {
  /** Returns the message's URN. */
  getBabelUrn(): string;
  /** Returns the payload, which must be a JSON object. */
  toPayload(): object;
}
