/**
 * Encodes a new message for a publish. Unlike `EnvelopeCodec`, it builds no envelope object, and
 * concatenates the JSON text directly. The _head_ of the text depends only on the URN, and the
 * _middle_ only on the queue, so a publisher can cache both in an `EncodeMemo`. The text is:
 *
 * ```text
 * <head><trace id>","data":<data>,"meta":{"id":"<id><middle><time><extensions>},"attempts":0}
 * ```
 *
 * @module
 */

import { checkedData, checkedExtensions, checkedQueue, checkedUrn, traceIdOf } from "./make.ts";
import { BIGINT_MARK, SCHEMA_VERSION, SOURCE_LANG } from "./contract.ts";
import { toJson } from "./json.ts";
import type { Fault, PortabilityFaultListener } from "./portable.ts";
import type { BigintReport } from "./raw_bigints.ts";
import { hasLoneSurrogateEscape } from "./surrogates.ts";
import { encodeUtf8 } from "./text.ts";
import { uuid } from "./uuid.ts";

/** Everything that a new message needs, apart from its URN and its data. */
export interface EncodeNewOptions {
  readonly queue: string;
  /** The current Unix time, for `meta.created_at`. */
  readonly nowMs: number;
  /**
   * The id of the trace to continue.
   *
   * @default {a new UUID}
   */
  readonly traceId?: string | null | undefined;
  /**
   * The value of `meta.id`.
   *
   * @default {a new UUID}
   */
  readonly messageId?: string | undefined;
  /**
   * Extension fields of `meta`.
   *
   * @default {undefined}
   */
  readonly meta?: Readonly<Record<string, unknown>> | undefined;
  /**
   * Generates `meta.id` and the trace id, unless they are given.
   *
   * @default {crypto.randomUUID}
   */
  readonly newId?: (() => string) | undefined;
  /**
   * A cache that the caller reuses from one message to the next.
   *
   * @default {undefined}
   */
  readonly memo?: EncodeMemo | undefined;
  /**
   * Called to warn about a message that nests too deeply for the .NET SDK.
   *
   * @default {undefined}
   */
  readonly notPortable?: PortabilityFaultListener | undefined;
  /**
   * Whether to write `meta.bq_bigint`, for data that was decoded and so has lost its types.
   *
   * @default {true if a long `bigint` in the data or the extensions has the same digits as a number}
   */
  readonly hasBigintMark?: boolean | undefined;
}

/** A new message, encoded. */
export interface EncodedMessage {
  /** The envelope as UTF-8 bytes. */
  readonly body: Uint8Array<ArrayBuffer>;
  /** The envelope as JSON text. */
  readonly text: string;
  /** The envelope's `meta.id`. */
  readonly id: string;
  /** The envelope's `trace_id`. */
  readonly traceId: string;
  /** True if the envelope has `meta.bq_bigint`. */
  readonly hasBigintMark: boolean;
  /** True if a key or a string of the envelope contains half of a UTF-16 pair. */
  readonly hasLoneSurrogate: boolean;
}

/**
 * Encodes a new message. Given the same ids and time, the bytes equal those of
 * `EnvelopeCodec.encode(EnvelopeCodec.make(…))`. The exception is an extension with an integer name
 * such as `"1"`: a JavaScript object lists that key first, but here it follows the core fields of
 * `meta`. Contract: C2, C3, C12–C14, C89–C94.
 *
 * @param urn The URN, which is trimmed.
 * @param data The payload. Null and undefined become an empty object.
 * @throws {BabelQueueError} `invalid_envelope` if the URN is empty, or the queue or the trace id is
 *   not a string. `invalid_data` if JSON cannot represent the data.
 * @throws {EnvelopeKeyError} if an extension has the name of a core or forbidden field of `meta`.
 */
export function encodeNew(
  urn: string,
  data: object | null | undefined,
  options: EncodeNewOptions,
): EncodedMessage {
  const { text, id, traceId, hasBigintMark, hasLoneSurrogate } = encodeNewText(urn, data, options);
  return { body: encodeUtf8(text), text, id, traceId, hasBigintMark, hasLoneSurrogate };
}

/** Like {@linkcode encodeNew}, but skips the conversion to bytes. */
export function encodeNewText(
  urn: string,
  data: object | null | undefined,
  options: EncodeNewOptions,
): Omit<EncodedMessage, "body"> {
  const { traceId: givenTraceId, messageId, meta, newId = uuid, memo, notPortable } = options;
  const head = memo ? memo.head.get(urn) : encodeHead(urn);
  const middle = memo ? memo.middle.get(options.queue) : encodeMiddle(options.queue);
  const onFault = notPortable && ((fault: Fault) => notPortable(fault, urn));
  const bigints: BigintReport = { hasAmbiguous: false };
  let extensionsJson = meta ? encodeExtensions(meta, onFault, bigints) : "";
  const dataJson = toJson(checkedData(data), "/data", onFault, bigints);
  const hasBigintMark = options.hasBigintMark ?? bigints.hasAmbiguous;
  if (hasBigintMark) extensionsJson += `,"${BIGINT_MARK}":true`;
  const traceId = traceIdOf(givenTraceId, newId);
  const id = messageId ?? newId();
  // An id from `uuid` has nothing to escape. Only an id from the caller or a custom `newId` may.
  const escapedTraceId = givenTraceId || newId !== uuid ? escapeString(traceId) : traceId;
  const escapedId = messageId || newId !== uuid ? escapeString(id) : id;
  const createdAt = Math.trunc(options.nowMs);
  const text =
    `${head}${escapedTraceId}","data":${dataJson},"meta":{"id":"${escapedId}${middle}${createdAt}` +
    `${extensionsJson}},"attempts":0}`;
  return { text, id, traceId, hasBigintMark, hasLoneSurrogate: hasLoneSurrogateEscape(text) };
}

/** Escapes a string for JSON, without the enclosing quotes. */
function escapeString(value: string): string {
  return JSON.stringify(value).slice(1, -1);
}

/** Returns the head: the envelope's text up to and including the trace id's opening quote. */
export function encodeHead(urn: string): string {
  return `{"job":${JSON.stringify(checkedUrn(urn))},"trace_id":"`;
}

/** Returns the middle: the text between the value of `meta.id` and the value of `created_at`. */
function encodeMiddle(queue: string): string {
  return `","queue":${JSON.stringify(checkedQueue(queue))},"lang":"${SOURCE_LANG}"` +
    `,"schema_version":${SCHEMA_VERSION},"created_at":`;
}

/**
 * Caches the head and the middle of the last message, because a publisher usually sends the same
 * URN to the same queue. Benchmark: the codec's `body of a publish`, at 0.3 KB.
 */
export class EncodeMemo {
  readonly head: LastText = new LastText(encodeHead);
  readonly middle: LastText = new LastText(encodeMiddle);
}

/** Memoizes a function from string to string, for its most recent argument only. */
class LastText {
  #lastInput: string | null = null;
  #lastOutput = "";
  readonly #render: (input: string) => string;

  constructor(render: (input: string) => string) {
    this.#render = render;
  }

  /** Returns `render(input)`, reusing the previous result if the input is the same. */
  get(input: string): string {
    if (input !== this.#lastInput) {
      this.#lastOutput = this.#render(input);
      this.#lastInput = input;
    }
    return this.#lastOutput;
  }
}

/** Returns the text that follows the core fields of `meta`: `,"name":…` or `""`. Contract: C51. */
function encodeExtensions(
  meta: Readonly<Record<string, unknown>>,
  onFault: ((fault: Fault) => void) | undefined,
  bigints: BigintReport,
): string {
  const text = toJson(checkedExtensions(meta), "/meta", onFault, bigints) ?? "{}";
  return text === "{}" ? "" : `,${text.slice(1, -1)}`;
}
