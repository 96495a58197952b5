/**
 * Reads and validates received bodies, for the worker and for the public codec.
 *
 * Validation takes the cheapest path that fits the body:
 *
 * 1. A _canonical_ body is laid out exactly as the encoder writes it. Its _frame_, the text around
 *    `data`, is matched by patterns (`routing_fields.ts`), so only `data` is parsed.
 * 2. For other bodies, `cut.ts` guesses where `data` lies. The rest of the envelope is matched by
 *    patterns (`plain_members.ts`) or parsed separately. The guessed position is called the _cut_.
 * 3. If neither fast path is conclusive, the _exact path_ scans the whole text (`layout.ts`) and
 *    names the problem, if there is one.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { guessCut, parseWithoutData } from "./cut.ts";
import type { JsonObject } from "./envelope.ts";
import { isObject, type NormalizedEnvelope, normalizeEnvelope } from "./fold.ts";
import { findTypeError, lastMember, scanLayout } from "./layout.ts";
import { holdsLongInteger, mayHoldLongInteger, overflows, parseExactly } from "./numbers.ts";
import { readPlainMembers } from "./plain_members.ts";
import {
  type Frame,
  frameOfText,
  NO_ROUTING_FIELDS,
  type RoutingFields,
  routingFieldsOf,
  routingFieldsOfEnvelope,
  routingFieldsOfLayout,
} from "./routing_fields.ts";
import { nestsTooDeep, type ObjectSpan, skipSpace } from "./scan.ts";
import { hasLoneSurrogateEscape } from "./surrogates.ts";
import { textOf } from "./text.ts";
import { orUndefined } from "./thrown.ts";
import {
  CanonicalValidation,
  type DetailedValidation,
  FullValidation,
  PlainValidation,
  type Validation,
} from "./validation.ts";

export type { Validation };

/** Options for reading a body. */
export interface ReadOptions {
  /**
   * Parses integers beyond 2^53 inside `data` as `bigint`, where `JSON.parse` would round them.
   *
   * @default {false}
   */
  readonly bigint?: boolean;
  /**
   * Widens the checks: rejects a body that contains, anywhere, a number that is not a finite double
   * or an escaped lone surrogate. A broker that decodes bodies rejects these too.
   *
   * @default {false}
   */
  // Contract: R33, R35.
  readonly wide?: boolean;
}

/**
 * A lazy reader that keeps a body and parses it only on demand. If the body is laid out as this
 * library's encoder writes it, the routing fields are read in constant time, whatever its size.
 *
 * The routing fields (`urn`, `traceId`, `messageId`, `metaQueue` and `attempts`) are read without
 * parsing `data`, so they do not prove that the body is valid. They are final only after
 * {@linkcode EnvelopeReading.validate}, which also sees a field that is repeated after `data`.
 */
export class EnvelopeReading {
  /** The body as it was received. */
  readonly body: Uint8Array | string;
  readonly #options: ReadOptions;
  #routingFields: RoutingFields | undefined;
  #validation: Validation | undefined;

  /**
   * Creates a reader without parsing anything.
   *
   * @param body The body, as bytes or text.
   * @param options How to parse and validate the body.
   */
  constructor(body: Uint8Array | string, options?: ReadOptions) {
    // Treat an argument of any other type as an empty body.
    this.body = typeof body === "string" || ArrayBuffer.isView(body) ? body : "";
    this.#options = { bigint: options?.bigint === true, wide: options?.wide === true };
  }

  /** The URN to route on; empty if the body has none. */
  // Contract: C99.
  get urn(): string {
    return this.#getRoutingFields().urn;
  }

  /** The trace id; null when it is absent or blank. */
  get traceId(): string | null {
    return this.#getRoutingFields().traceId;
  }

  /** `meta.id`; empty when it is absent. */
  get messageId(): string {
    return this.#getRoutingFields().messageId;
  }

  /** `meta.queue`; null when it is absent or blank. */
  get metaQueue(): string | null {
    return this.#getRoutingFields().metaQueue;
  }

  /** The body's count of earlier deliveries, from 0 to 2^53-1; null when it has no count. */
  // Contract: C139a.
  get attempts(): number | null {
    return this.#getRoutingFields().attempts;
  }

  /** Validates the whole body, which is parsed only on the first call. Never throws. */
  validate(): Validation {
    if (this.#validation === undefined) {
      const validation = validateBody(this.body, this.#options);
      this.#routingFields = validation.route;
      this.#validation = validation;
    }
    return this.#validation;
  }

  #getRoutingFields(): RoutingFields {
    return this.#routingFields ??= routingFieldsOf(this.body);
  }
}

/**
 * Creates a lazy reader for a body. Never throws, even for invalid bytes.
 *
 * @param body The body, as bytes or text.
 * @param options How to parse and validate the body.
 * @returns A reader that has not parsed anything yet.
 *
 * @example Route without parsing the payload
 * ```ts
 * import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const body = EnvelopeCodec.encode(EnvelopeCodec.make("urn:babel:orders:created", { id: 7 }));
 * const reading = readEnvelope(body);
 * assert.equal(reading.urn, "urn:babel:orders:created");
 * assert.deepEqual(reading.validate().data, { id: 7 });
 * ```
 */
export function readEnvelope(
  body: Uint8Array | string,
  options?: ReadOptions,
): EnvelopeReading {
  return new EnvelopeReading(body, options);
}

/** Maximum nesting depth of `data`, with `data` itself as level 1. */
const MAX_DATA_NESTING = MAX_NESTING - 1;

const CAUSE_OVERFLOW_IN_DATA = "data holds a number that is no finite double";
const CAUSE_OVERFLOW_IN_BODY = "the body holds a number that is no finite double";
const CAUSE_LONE_SURROGATE = "the body escapes half a surrogate pair";
const CAUSE_INVALID_JSON = "the body is no valid JSON";
const CAUSE_NO_URN = "neither job nor urn is a string that is not blank";

/** Below this length, decoding a canonical body through its frame is faster than a full parse. */
const FRAMED_DECODE_LENGTH_LIMIT = 1_024;

/**
 * Parses a body, renames the alias `urn` to `job` and removes forbidden fields. Any JSON object is
 * decoded, even if it is not a valid envelope. Returns null for any other body.
 */
export function decodeBody(body: Uint8Array | string, bigint: boolean): NormalizedEnvelope | null {
  const text = textOf(body);
  if (text === null) return null;
  const frame = text.length < FRAMED_DECODE_LENGTH_LIMIT ? frameOfText(text) : null;
  // The validators serve as parsers here, because they can use a frame and can produce a `bigint`.
  if (frame !== null || (bigint && mayHoldLongInteger(text))) {
    const validation = validateQuickly(body, text, frame, { bigint }) ??
      validateExactly(text, { bigint });
    return validation.readable
      ? { envelope: validation.envelope(), warnings: validation.warnings }
      : null;
  }
  const parsed: unknown = nestsTooDeep(text, MAX_NESTING)
    ? null
    : orUndefined(() => JSON.parse(text));
  return isObject(parsed) ? normalizeEnvelope(parsed) : null;
}

/** Validates a body immediately, for callers that do not need a lazy reader. Never throws. */
export function validateBody(
  body: Uint8Array | string,
  options: ReadOptions = {},
): DetailedValidation {
  const text = textOf(body);
  if (text === null) return buildUnreadableResult("poison", "the body is not valid UTF-8");
  return validateQuickly(body, text, frameOfText(text), options) ?? validateExactly(text, options);
}

/**
 * The fast paths: parses `data` separately from the rest of the envelope, without a layout scan.
 *
 * @param frame The text's frame, if it has one. The rest of the envelope then needs no parsing.
 * @returns The validation, or null if the body needs the exact path.
 */
export function validateQuickly(
  body: Uint8Array | string,
  text: string,
  frame: Frame | null,
  { bigint = false, wide = false }: ReadOptions,
): DetailedValidation | null {
  const cut = frame ?? guessCut(text);
  if (cut === null) return null;
  const dataText = text.slice(cut.dataStart, text.length - cut.dataTail);
  if (nestsTooDeep(dataText, MAX_DATA_NESTING) || overflows(dataText)) return null;
  // A frame cannot contain escapes or very long numbers, so only its `data` needs checking.
  if (wide && (frame ? hasLoneSurrogateEscape(dataText) : findWideViolation(text) !== null)) {
    return null;
  }
  const parseData = bigint && mayHoldLongInteger(body) ? parseExactly : JSON.parse;
  try {
    if (frame) return new CanonicalValidation(body, frame, parseData(dataText) as JsonObject);
    const members = readPlainMembers(text, cut);
    if (members) return new PlainValidation(members, parseData(dataText) as JsonObject, dataText);
    const envelope = parseWithoutData(text, cut);
    if (envelope === null) return null;
    envelope["data"] = parseData(dataText);
    return buildReadableResult(envelope, dataText, routingFieldsOfEnvelope(envelope), null);
  } catch {
    // Any fields between `data` and `meta` end up in `dataText`, which then fails to parse. The
    // body may still be valid, so try again without the frame.
    return frame && validateQuickly(body, text, null, { bigint, wide });
  }
}

/** The exact path: validates a body of any shape, and reports why an invalid one is invalid. */
export function validateExactly(
  text: string,
  { bigint = false, wide = false }: ReadOptions,
): DetailedValidation {
  const layout = scanLayout(text);
  if (typeof layout === "string") {
    // The string says why the text is not a JSON object. `null` counts as an object with no URN.
    return isJsonNull(text)
      ? buildUnreadableResult("no_identity", CAUSE_NO_URN)
      : buildUnreadableResult("poison", layout);
  }
  let envelope: Record<string, unknown>;
  try {
    envelope = JSON.parse(text) as Record<string, unknown>;
  } catch {
    return buildUnreadableResult("poison", CAUSE_INVALID_JSON);
  }
  const cause = findTypeError(text, layout) ??
    (hasOverflowInData(text, layout) ? CAUSE_OVERFLOW_IN_DATA : null) ??
    (wide ? findWideViolation(text) : null);
  // The parsed values can be used only if the fields have the required types.
  const route = cause === null
    ? routingFieldsOfEnvelope(envelope)
    : routingFieldsOfLayout(text, layout);
  const dataMember = lastMember(layout, "data");
  const dataText = dataMember ? text.slice(dataMember.valueStart, dataMember.valueEnd) : "";
  if (bigint && mayHoldLongInteger(text) && holdsLongInteger(dataText)) {
    envelope["data"] = parseExactly(dataText);
  }
  return buildReadableResult(envelope, dataText, route, cause);
}

/** Builds the result for a JSON object. `cause` names the rule that it breaks, or is null. */
function buildReadableResult(
  parsed: Record<string, unknown>,
  dataText: string,
  route: RoutingFields,
  cause: string | null,
): DetailedValidation {
  const status = cause !== null ? "poison" : route.urn === "" ? "no_identity" : "ok";
  return new FullValidation({
    status,
    cause: cause ?? (status === "ok" ? "" : CAUSE_NO_URN),
    parsed,
    route,
    dataText,
    readable: true,
  });
}

/** Returns true if any occurrence of `data` contains a number that is too large for a double. */
function hasOverflowInData(text: string, layout: ObjectSpan): boolean {
  return layout.members.some(({ name, valueStart, valueEnd }) =>
    name === "data" && overflows(text.slice(valueStart, valueEnd))
  );
}

/**
 * The check behind the `wide` option. Describes a number or a lone surrogate that `JSON.parse`
 * accepts but strict decoders such as Redis's cjson reject, or returns null.
 */
function findWideViolation(text: string): string | null {
  if (overflows(text)) return CAUSE_OVERFLOW_IN_BODY;
  return hasLoneSurrogateEscape(text) ? CAUSE_LONE_SURROGATE : null;
}

function isJsonNull(text: string): boolean {
  const start = skipSpace(text, 0);
  return text.startsWith("null", start) && skipSpace(text, start + 4) === text.length;
}

/** Builds the result for a body that is not a JSON object. */
function buildUnreadableResult(
  status: "poison" | "no_identity",
  cause: string,
): DetailedValidation {
  return new FullValidation({
    status,
    cause,
    parsed: {},
    route: NO_ROUTING_FIELDS,
    dataText: "",
    readable: false,
  });
}
