/**
 * Makes and encodes a new message in one step, the way of a publish.
 *
 * @module
 */

import { checkedData, checkedQueue, checkedUrn, extensionsOf, traceIdOf } from "./make.ts";
import { SCHEMA_VERSION, SOURCE_LANG } from "./contract.ts";
import { toJson } from "./json.ts";
import type { Fault, NotPortable } from "./portable.ts";
import { splitsPair } from "./surrogates.ts";
import { encodeUtf8 } from "./text.ts";
import { uuid } from "./uuid.ts";

/** Input of a new message, beside its URN and its data. */
export interface EncodeNewOptions {
  /** Queue that the message is published to. */
  readonly queue: string;
  /** Now, in Unix milliseconds. */
  readonly nowMs: number;
  /**
   * Trace id to continue.
   *
   * @default {a new UUID}
   */
  readonly traceId?: string | null | undefined;
  /**
   * `meta.id`.
   *
   * @default {a new UUID}
   */
  readonly messageId?: string | undefined;
  /**
   * Extension members of `meta`.
   *
   * @default {undefined}
   */
  readonly meta?: Readonly<Record<string, unknown>> | undefined;
  /**
   * Makes `meta.id` and, where none is given, the trace id.
   *
   * @default {crypto.randomUUID}
   */
  readonly newId?: (() => string) | undefined;
  /**
   * State that the caller keeps from one message to the next.
   *
   * @default {undefined}
   */
  readonly memo?: EncodeMemo | undefined;
  /**
   * Called for a message that another SDK refuses.
   *
   * @default {undefined}
   */
  readonly notPortable?: NotPortable | undefined;
}

/** A new message, encoded. */
export interface EncodedMessage {
  /** The body. */
  readonly body: Uint8Array<ArrayBuffer>;
  /** The body as a text. */
  readonly text: string;
  /** `meta.id`. */
  readonly id: string;
  /** `trace_id`. */
  readonly traceId: string;
}

/**
 * Encodes a new message. The bytes are those of `EnvelopeCodec.encode(EnvelopeCodec.make(…))` with the
 * same ids and time, but for extensions with names like `"1"`: an object of JavaScript has them before
 * its other members, and here they stand behind the core ones. Contract: C2, C3, C12–C14, C89–C94.
 *
 * @param urn The URN; it is trimmed.
 * @param data The payload; null and undefined are an empty object.
 * @param options Queue, time, trace id, extensions.
 * @returns The body and the ids.
 * @throws {BabelQueueError} `invalid_envelope` for an empty URN and for a queue or a trace id that is
 * no string, `invalid_data` for data that JSON cannot carry.
 * @throws {EnvelopeKeyError} for an extension named like a member of the contract.
 */
export function encodeNew(
  urn: string,
  data: object | null | undefined,
  options: EncodeNewOptions,
): EncodedMessage {
  const { text, id, traceId } = encodeNewText(urn, data, options);
  return { body: encodeUtf8(text), text, id, traceId };
}

/** Encodes as {@linkcode encodeNew} does, to text only. */
export function encodeNewText(
  urn: string,
  data: object | null | undefined,
  options: EncodeNewOptions,
): Omit<EncodedMessage, "body"> {
  const { traceId: given, messageId, meta, newId = uuid, memo, notPortable } = options;
  const head = memo ? memo.head.of(urn) : headOf(urn);
  const middle = memo ? memo.middle.of(options.queue) : middleOf(options.queue);
  const onFault = notPortable && ((fault: Fault) => notPortable(fault, urn));
  const extension = meta ? extensionText(meta, onFault) : "";
  const payload = toJson(checkedData(data), "/data", onFault);
  // `checkedData` has replaced a `Buffer` by its JSON form.
  if (ArrayBuffer.isView(data)) onFault?.("bytes");
  const traceId = traceIdOf(given, newId);
  const id = messageId ?? newId();
  // A UUID needs no escape.
  const trace = given || newId !== uuid ? escaped(traceId) : traceId;
  const own = messageId || newId !== uuid ? escaped(id) : id;
  const createdAt = Math.trunc(options.nowMs);
  const text = `${head}${trace}","data":${payload},"meta":{"id":"${own}${middle}${createdAt}` +
    `${extension}},"attempts":0}`;
  if (notPortable && splitsPair(text)) notPortable("surrogate", urn);
  return { text, id, traceId };
}

/** A string as it stands between its quotes. */
function escaped(value: string): string {
  return JSON.stringify(value).slice(1, -1);
}

/** The text of a new message up to its trace id. */
export function headOf(urn: string): string {
  return `{"job":${JSON.stringify(checkedUrn(urn))},"trace_id":"`;
}

/** From the message's id to its time. */
function middleOf(queue: string): string {
  return `","queue":${JSON.stringify(checkedQueue(queue))},"lang":"${SOURCE_LANG}"` +
    `,"schema_version":${SCHEMA_VERSION},"created_at":`;
}

/**
 * The parts of the last message: a publisher mostly writes the same URN to the same queue. Bench line:
 * `body of a publish`, 0.3 KB.
 */
export class EncodeMemo {
  /** Text for the last URN. */
  readonly head: LastText = new LastText(headOf);
  /** Text for the last queue. */
  readonly middle: LastText = new LastText(middleOf);
}

/** Remembers the last text it made. */
class LastText {
  #given: string | null = null;
  #text = "";
  readonly #make: (given: string) => string;

  constructor(make: (given: string) => string) {
    this.#make = make;
  }

  of(given: string): string {
    if (given !== this.#given) {
      this.#text = this.#make(given);
      this.#given = given;
    }
    return this.#text;
  }
}

/** The extension members as they follow the core ones. Contract: C51. */
function extensionText(
  meta: Readonly<Record<string, unknown>>,
  onFault?: (fault: Fault) => void,
): string {
  const text = toJson(extensionsOf(meta), "/meta", onFault) ?? "{}";
  return text === "{}" ? "" : `,${text.slice(1, -1)}`;
}
