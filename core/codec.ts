/**
 * The public codec: creates, encodes, decodes and validates envelopes as plain objects.
 *
 * An _envelope_ is the JSON object that BabelQueue's SDKs exchange in every language: `{ job,
 * trace_id, data, meta, attempts }`. `job` holds the _URN_, the name of the message's type.
 *
 * Writing is strict, and reading is tolerant. The wire contract forbids some fields, such as
 * `timestamp` and `meta.attempts`, because `meta.created_at` and `attempts` hold those values.
 * `encode` throws for a forbidden field, while `decode` removes it with a warning. `decode` also
 * reads `urn` as an alias of `job`. To check that a decoded envelope is complete, call `accepts`.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { isBlank } from "./blank.ts";
import { systemClock } from "./clock.ts";
import { BIGINT_MARK, FORBIDDEN_META, SCHEMA_VERSION, SOURCE_LANG } from "./contract.ts";
import type { Envelope, EnvelopeWarning, IncomingEnvelope, JsonObject } from "./envelope.ts";
import { BabelQueueError, EnvelopeKeyError } from "./errors.ts";
import { isObject, ownProperty, urnOrEmpty } from "./fold.ts";
import { applyToJson, assertWritable, envelopeToJson } from "./json.ts";
import { checkedData, checkedExtensions, checkedQueue, checkedUrn, traceIdOf } from "./make.ts";
import type { PolyglotMessage } from "./polyglot_message.ts";
import { decodeBody } from "./reading.ts";
import { encodeUtf8 } from "./text.ts";
import { catchRejection, orUndefined } from "./thrown.ts";
import { uuid } from "./uuid.ts";

export { SCHEMA_VERSION, SOURCE_LANG };

/** The reasons to reject an envelope, in the order in which they are checked. */
// Contract: C41.
export type RejectReason =
  | "missing_urn"
  | "missing_meta"
  | "unsupported_schema_version"
  | "invalid_data"
  | "missing_trace_id"
  | "invalid_attempts";

/** Options of {@linkcode Codec.make}. */
export interface MakeOptions {
  /**
   * The queue that the message will be published to.
   *
   * @default {"default"}
   */
  readonly queue?: string | undefined;
  /**
   * The id of the trace to continue. It is trimmed, and a blank id starts a new trace.
   *
   * @default {a new UUID}
   */
  readonly traceId?: string | null | undefined;
  /**
   * Extension fields of `meta`, for instance `{ ext: { acme: { tenant: 7 } } }`.
   *
   * @default {undefined}
   */
  // Contract: C51.
  readonly meta?: Readonly<Record<string, unknown>> | undefined;
  /**
   * The current time, in Unix milliseconds.
   *
   * @default {the system's clock}
   */
  readonly now?: number | undefined;
  /**
   * Generates `meta.id`, and also the trace id if none is given.
   *
   * @default {crypto.randomUUID}
   */
  readonly newId?: (() => string) | undefined;
}

/** Options of {@linkcode Codec.decode} and {@linkcode Codec.decodeLenient}. */
export interface DecodeOptions {
  /**
   * Called once for each field that was removed or ignored. If it throws, the decode throws too.
   *
   * @default {undefined}
   */
  // Contract: C33.
  readonly onWarning?: ((warning: EnvelopeWarning) => void) | undefined;
  /**
   * Parses integers beyond 2^53 inside `data` as `bigint`.
   *
   * @default {false}
   */
  readonly bigint?: boolean | undefined;
}

/** The functions of {@linkcode EnvelopeCodec}. */
// Contract: C98.
export interface Codec {
  /** The version of the envelope format. */
  readonly SCHEMA_VERSION: 1;
  /** The value that this library writes to `meta.lang`. */
  readonly SOURCE_LANG: "node";
  /**
   * Creates an envelope with a shallow copy of `data`.
   *
   * @param urn The URN, which is trimmed.
   * @param data The payload. Null and undefined become an empty object.
   * @param options The queue, the trace id and extensions of `meta`.
   * @returns The envelope, with its fields in canonical order.
   * @throws {BabelQueueError} `invalid_envelope` if the URN is empty, or the queue or the trace id
   *   is not a string. `invalid_data` if JSON cannot represent the data or the extensions.
   * @throws {EnvelopeKeyError} if an extension has the name of a core or forbidden field of `meta`.
   */
  // Contract: C89–C94.
  make(urn: string, data: object | null | undefined, options?: MakeOptions): Envelope;
  /**
   * Creates an envelope from a message object that provides its own URN.
   *
   * @param message An object with `getBabelUrn`, `toPayload` and, optionally, `getBabelTraceId`.
   * @param queue The queue that the message will be published to.
   * @returns The envelope, as `make` would create it.
   * @throws {BabelQueueError} like `make`, and `invalid_envelope` if a required method is missing.
   */
  // Contract: C96.
  fromMessage(message: PolyglotMessage, queue?: string): Envelope;
  /**
   * Writes an envelope as compact JSON.
   *
   * @param envelope The envelope to write. It is not checked for completeness.
   * @returns The JSON text, without whitespace between tokens.
   * @throws {EnvelopeKeyError} for a forbidden field or `urn`.
   * @throws {BabelQueueError} `invalid_data` for a value that JSON cannot represent.
   */
  // Contract: C12–C14, C20.
  encode(envelope: IncomingEnvelope): string;
  /** Like `encode`, but returns UTF-8 bytes. */
  encodeBytes(envelope: IncomingEnvelope): Uint8Array<ArrayBuffer>;
  /**
   * Parses a body, renames the alias `urn` to `job` and removes forbidden fields.
   *
   * @param body The body, as bytes or text.
   * @param options The callback for warnings, and `bigint`.
   * @returns The envelope, or an empty object if the body is not a JSON object.
   * @throws {BabelQueueError} `invalid_envelope` when the object has no URN.
   */
  // Contract: C24–C32.
  decode(body: Uint8Array | string, options?: DecodeOptions): IncomingEnvelope;
  /** Like `decode`, but does not throw for an object without a URN. */
  decodeLenient(body: Uint8Array | string, options?: DecodeOptions): IncomingEnvelope;
  /**
   * Returns an envelope's URN: the first of `job` and `urn` that is a non-blank string, or `""`.
   *
   * @param envelope Any value; the function never throws.
   */
  // Contract: C99.
  urn(envelope: unknown): string;
  /**
   * Returns true if an envelope is complete and has the supported schema version.
   *
   * @param envelope Any value; the function never throws.
   */
  // Contract: C38.
  accepts(envelope: unknown): boolean;
  /**
   * Returns the reason to reject an envelope, or null if `accepts` would return true.
   *
   * @param envelope Any value; the function never throws.
   */
  // Contract: C41.
  reject(envelope: unknown): RejectReason | null;
}

/**
 * Creates, encodes, decodes and validates envelopes, the JSON objects that are sent to the broker.
 *
 * @example Make, encode, decode
 * ```ts
 * import { EnvelopeCodec } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const made = EnvelopeCodec.make("urn:babel:orders:created", { id: 7 }, { queue: "orders" });
 * const decoded = EnvelopeCodec.decode(EnvelopeCodec.encode(made));
 * assert.equal(EnvelopeCodec.urn(decoded), "urn:babel:orders:created");
 * assert(EnvelopeCodec.accepts(decoded));
 * assert.deepEqual(decoded, made);
 * ```
 */
export const EnvelopeCodec: Codec = /* @__PURE__ */ Object.freeze({
  SCHEMA_VERSION,
  SOURCE_LANG,
  make,
  fromMessage,
  encode,
  encodeBytes: (envelope: IncomingEnvelope): Uint8Array<ArrayBuffer> =>
    encodeUtf8(encode(envelope)),
  decode,
  decodeLenient,
  urn: (envelope: unknown): string => orUndefined(() => urnOrEmpty(envelope)) ?? "",
  accepts: (envelope: unknown): boolean => findRejectReason(envelope) === null,
  reject: findRejectReason,
});

function make(
  urn: string,
  data: object | null | undefined,
  options: MakeOptions = {},
): Envelope {
  const newId = options.newId ?? uuid;
  const job = checkedUrn(urn);
  const extensions = options.meta && checkedExtensions(options.meta);
  const bigints = { hasAmbiguous: false };
  if (extensions) assertWritable(extensions, "/meta", bigints);
  const payload = checkedData(data);
  assertWritable(payload, "/data", bigints);
  const trace_id = traceIdOf(options.traceId, newId);
  return {
    job,
    trace_id,
    data: { ...payload } as JsonObject,
    meta: {
      id: newId(),
      queue: checkedQueue(options.queue),
      lang: SOURCE_LANG,
      schema_version: SCHEMA_VERSION,
      created_at: Math.trunc(options.now ?? systemClock.now()),
      ...extensions,
      ...(bigints.hasAmbiguous && { [BIGINT_MARK]: true }),
    },
    attempts: 0,
  };
}

function fromMessage(message: PolyglotMessage, queue?: string): Envelope {
  if (typeof message?.getBabelUrn !== "function" || typeof message.toPayload !== "function") {
    throw new BabelQueueError(
      "invalid_envelope",
      "Cannot create an envelope: the message must have getBabelUrn() and toPayload() methods",
    );
  }
  return make(message.getBabelUrn(), message.toPayload(), {
    queue,
    traceId: message.getBabelTraceId?.(),
  });
}

/** The fields that must never be written. `encode` reports the first it finds. Contract: C22. */
const FORBIDDEN_PATHS: readonly (readonly string[])[] = /* @__PURE__ */ [["timestamp"]].concat(
  /* @__PURE__ */ FORBIDDEN_META.map((name) => ["meta", name]),
  [["urn"]],
);

function encode(input: IncomingEnvelope): string {
  const envelope = resolveToJsonMethods(input);
  for (const [rootKey = "", nestedKey] of FORBIDDEN_PATHS) {
    const parent = nestedKey === undefined ? envelope : ownProperty(envelope, rootKey);
    if (isObject(parent) && Object.hasOwn(parent, nestedKey ?? rootKey)) {
      const pointer = nestedKey === undefined ? `/${rootKey}` : `/${rootKey}/${nestedKey}`;
      throw new EnvelopeKeyError(pointer, `Cannot encode ${pointer}: the field is forbidden`);
    }
  }
  return envelopeToJson(envelope);
}

/**
 * Applies any `toJSON` of the envelope and of its `meta`, as `JSON.stringify` would. Otherwise such
 * a method could slip a forbidden field past the check.
 */
function resolveToJsonMethods(input: unknown): Record<string, unknown> {
  // The root's key and JSON pointer are both empty.
  const envelope = isObject(input) ? applyToJson(input, "", "") : input;
  if (!isObject(envelope)) {
    throw new BabelQueueError("invalid_envelope", "Cannot encode an envelope: it is not an object");
  }
  const meta = ownProperty(envelope, "meta");
  const jsonMeta = applyToJson(meta, "meta", "/meta");
  return jsonMeta === meta ? envelope : { ...envelope, meta: jsonMeta };
}

function decode(body: Uint8Array | string, options: DecodeOptions = {}): IncomingEnvelope {
  const envelope = decodeAndWarn(body, options);
  if (envelope !== null && urnOrEmpty(envelope) === "") {
    throw new BabelQueueError(
      "invalid_envelope",
      "Cannot decode an envelope: 'job' or 'urn' must be a non-blank string",
    );
  }
  return envelope ?? {};
}

function decodeLenient(
  body: Uint8Array | string,
  options: DecodeOptions = {},
): IncomingEnvelope {
  return decodeAndWarn(body, options) ?? {};
}

/** Decodes a body and reports its warnings. Returns null if the body is not a JSON object. */
function decodeAndWarn(body: Uint8Array | string, options: DecodeOptions): IncomingEnvelope | null {
  const decoded = decodeBody(body, options.bigint === true);
  if (decoded === null) return null;
  for (const warning of decoded.warnings) {
    catchRejection("decode onWarning", options.onWarning?.(warning));
  }
  return decoded.envelope;
}

function findRejectReason(envelope: unknown): RejectReason | null {
  const reason = orUndefined(() => findRejectReasonOrThrow(envelope));
  // A value that cannot be read, for example because a getter throws, counts as having no URN.
  return reason === undefined ? "missing_urn" : reason;
}

function findRejectReasonOrThrow(envelope: unknown): RejectReason | null {
  if (urnOrEmpty(envelope) === "") return "missing_urn";
  const meta = ownProperty(envelope, "meta");
  if (!isObject(meta)) return "missing_meta";
  if (ownProperty(meta, "schema_version") !== SCHEMA_VERSION) return "unsupported_schema_version";
  if (!isObject(ownProperty(envelope, "data"))) return "invalid_data";
  const traceId = ownProperty(envelope, "trace_id");
  // A blank trace id has no reason of its own, and counts as missing.
  if (typeof traceId !== "string" || isBlank(traceId)) return "missing_trace_id";
  return Number.isInteger(ownProperty(envelope, "attempts")) ? null : "invalid_attempts";
}
