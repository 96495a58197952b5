/**
 * The codec: pure functions that create, read and edit the JSON envelope of a message.
 *
 * @module
 */

export type { Counting } from "./attempts.ts";
export { type Clock, systemClock } from "./clock.ts";
export {
  type Codec,
  type DecodeOptions,
  EnvelopeCodec,
  type MakeOptions,
  type RejectReason,
} from "./codec.ts";
export { annotate, type AnnotateOptions } from "./dead_letter.ts";
export type {
  DeadLetter,
  Envelope,
  EnvelopeMeta,
  EnvelopeWarning,
  IncomingEnvelope,
  JsonObject,
  JsonValue,
} from "./envelope.ts";
export * from "./errors.ts";
export {
  bypassExternalEffects,
  type BypassOptions,
  HEADER_REPLAY_BYPASS,
  HEADER_TRACEPARENT,
  HEADER_TRACESTATE,
  type HeaderCarrier,
  isReplay,
} from "./headers.ts";
export type { HasTraceId, PolyglotMessage } from "./polyglot_message.ts";
export { EnvelopeReading, readEnvelope, type ReadOptions, type Validation } from "./reading.ts";
export { resetForRedrive } from "./splice.ts";
