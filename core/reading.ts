/**
 * Reading a body: the routing fields without parsing `data`, and the validation on the whole of it.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { cutOf, parseAround } from "./cut.ts";
import type { JsonObject } from "./envelope.ts";
import { fold, type Folded, isObject } from "./fold.ts";
import { illTyped, lastMember, layoutOf } from "./layout.ts";
import { holdsLongInteger, mayHoldLongInteger, overflows, parseExactly } from "./numbers.ts";
import { plainMembersOf } from "./plain_members.ts";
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
import { splitsPair } from "./surrogates.ts";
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

/** Options of reading a body. */
export interface ReadOptions {
  /**
   * Parses integers beyond 2^53 inside `data` as `bigint`. Without it they are rounded, as by
   * `JSON.parse`.
   *
   * @default {false}
   */
  readonly bigint?: boolean;
  /**
   * Rejects a body that contains a number that is not a finite double, or an escaped lone
   * surrogate. A broker that decodes bodies rejects them too.
   *
   * @default {false}
   */
  // Contract: R33, R35.
  readonly wide?: boolean;
}

/**
 * A lazy reader of a body. It keeps the bytes and parses only on demand. If the body has the
 * canonical shape, reading the routing fields takes the same time for every size.
 *
 * The routing fields are read without parsing `data`, so they do not show that the body is valid.
 * They are final only after {@linkcode EnvelopeReading.validate}, which finds a field that is
 * repeated after `data`.
 */
export class EnvelopeReading {
  /** The body as it was received. */
  readonly body: Uint8Array | string;
  readonly #options: ReadOptions;
  #route: RoutingFields | undefined;
  #validation: Validation | undefined;

  /**
   * Creates a reader; nothing is parsed yet.
   *
   * @param body The body, bytes or text.
   * @param options How it is read.
   */
  constructor(body: Uint8Array | string, options?: ReadOptions) {
    // What is neither has no bytes at all.
    this.body = typeof body === "string" || ArrayBuffer.isView(body) ? body : "";
    this.#options = { bigint: options?.bigint === true, wide: options?.wide === true };
  }

  /** The URN to route on; empty if the body has none. */
  // Contract: C99.
  get urn(): string {
    return this.#routed().urn;
  }

  /** The trace id; null when it is absent or blank. */
  get traceId(): string | null {
    return this.#routed().traceId;
  }

  /** `meta.id`; empty when it is absent. */
  get messageId(): string {
    return this.#routed().messageId;
  }

  /** `meta.queue`; null when it is absent or blank. */
  get metaQueue(): string | null {
    return this.#routed().metaQueue;
  }

  /** Earlier deliveries as the body counts them, 0 to 2^53-1; null when it has no count. */
  // Contract: C139a.
  get attempts(): number | null {
    return this.#routed().attempts;
  }

  /** Parses the whole body on the first call and returns its validation. It never throws. */
  validate(): Validation {
    if (this.#validation === undefined) {
      const validation = validateBody(this.body, this.#options);
      this.#route = validation.route;
      this.#validation = validation;
    }
    return this.#validation;
  }

  /**
   * Returns the validation, with its `status` as `verdict`.
   *
   * @deprecated Use `validate()` and its `status`.
   */
  verdict(): Validation & { readonly verdict: Validation["status"] } {
    const validation = this.validate();
    return Object.assign(validation, { verdict: validation.status });
  }

  #routed(): RoutingFields {
    return this.#route ??= routingFieldsOf(this.body);
  }
}

/**
 * Creates a lazy reader of a body. It never throws, even for invalid bytes.
 *
 * @param body The body, bytes or text.
 * @param options How it is read.
 * @returns The reader.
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

/** Deepest nesting of `data`, itself counted as 1. */
const DATA_NESTING = MAX_NESTING - 1;

const NOT_FINITE = "data holds a number that is no finite double";
const NOT_FINITE_ANYWHERE = "the body holds a number that is no finite double";
const HALF_PAIR = "the body escapes half a surrogate pair";
const NOT_JSON = "the body is no valid JSON";
const NO_IDENTITY = "neither job nor urn is a string that is not blank";

/** Below this length a canonical envelope is decoded faster through its frame than as a whole. */
const MAX_FRAMED_DECODE = 1_024;

/** Parses and folds a body; null when it is not a JSON object. The envelope of poison is decoded too, so nothing is validated. */
export function decodeBody(body: Uint8Array | string, bigint: boolean): Folded | null {
  const text = textOf(body);
  if (text === null) return null;
  const frame = text.length < MAX_FRAMED_DECODE ? frameOfText(text) : null;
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
  return isObject(parsed) ? fold(parsed) : null;
}

/** Validates a body, for a caller that needs no lazy reading. It never throws. */
export function validateBody(
  body: Uint8Array | string,
  options: ReadOptions = {},
): DetailedValidation {
  const text = textOf(body);
  if (text === null) return unreadable("poison", "the body is not valid UTF-8");
  return validateQuickly(body, text, frameOfText(text), options) ?? validateExactly(text, options);
}

/**
 * The fast path: it parses `data` apart from the rest, without a scan of its members.
 *
 * @param frame The frame of the text. With one, the rest needs no parse.
 * @returns Null to leave the body to the exact path.
 */
export function validateQuickly(
  body: Uint8Array | string,
  text: string,
  frame: Frame | null,
  { bigint = false, wide = false }: ReadOptions,
): DetailedValidation | null {
  const cut = frame ?? cutOf(text);
  if (cut === null) return null;
  const slice = text.slice(cut.dataStart, text.length - cut.dataTail);
  if (nestsTooDeep(slice, DATA_NESTING) || overflows(slice)) return null;
  // Outside of its data a canonical envelope has neither escapes nor numbers of any length.
  if (wide && (frame ? splitsPair(slice) : beyondCjson(text) !== null)) return null;
  const parse = bigint && mayHoldLongInteger(body) ? parseExactly : JSON.parse;
  try {
    if (frame) return new CanonicalValidation(body, frame, parse(slice) as JsonObject);
    const members = plainMembersOf(text, cut);
    if (members) return new PlainValidation(members, parse(slice) as JsonObject, slice);
    const parsed = parseAround(text, cut);
    if (parsed === null) return null;
    parsed["data"] = parse(slice);
    return readable(parsed, slice, routingFieldsOfEnvelope(parsed), null);
  } catch {
    // A frame does not see members between `data` and `meta`.
    return frame && validateQuickly(body, text, null, { bigint, wide });
  }
}

/** The exact path: it validates a body of any shape, and names the cause. */
export function validateExactly(
  text: string,
  { bigint = false, wide = false }: ReadOptions,
): DetailedValidation {
  const root = layoutOf(text);
  if (typeof root === "string") {
    return isNull(text) ? unreadable("no_identity", NO_IDENTITY) : unreadable("poison", root);
  }
  let parsed: Record<string, unknown>;
  try {
    parsed = JSON.parse(text) as Record<string, unknown>;
  } catch {
    return unreadable("poison", NOT_JSON);
  }
  const cause = illTyped(text, root) ?? (dataOverflows(text, root) ? NOT_FINITE : null) ??
    (wide ? beyondCjson(text) : null);
  const route = cause === null
    ? routingFieldsOfEnvelope(parsed)
    : routingFieldsOfLayout(text, root);
  const data = lastMember(root, "data");
  const slice = data ? text.slice(data.valueStart, data.valueEnd) : "";
  if (bigint && mayHoldLongInteger(text) && holdsLongInteger(slice)) {
    parsed["data"] = parseExactly(slice);
  }
  return readable(parsed, slice, route, cause);
}

/** The validation of a JSON object; `cause` is the rule that it breaks. */
function readable(
  parsed: Record<string, unknown>,
  dataText: string,
  route: RoutingFields,
  cause: string | null,
): DetailedValidation {
  const status = cause !== null ? "poison" : route.urn === "" ? "no_identity" : "ok";
  return new FullValidation({
    status,
    cause: cause ?? (status === "ok" ? "" : NO_IDENTITY),
    parsed,
    route,
    dataText,
    readable: true,
  });
}

function dataOverflows(text: string, root: ObjectSpan): boolean {
  return root.members.some(({ name, valueStart, valueEnd }) =>
    name === "data" && overflows(text.slice(valueStart, valueEnd))
  );
}

/** Numbers and lone surrogates that strict decoders reject although `JSON.parse` accepts them. */
function beyondCjson(text: string): string | null {
  if (overflows(text)) return NOT_FINITE_ANYWHERE;
  return splitsPair(text) ? HALF_PAIR : null;
}

function isNull(text: string): boolean {
  const at = skipSpace(text, 0);
  return text.startsWith("null", at) && skipSpace(text, at + 4) === text.length;
}

function unreadable(status: "poison" | "no_identity", cause: string): DetailedValidation {
  return new FullValidation({
    status,
    cause,
    parsed: {},
    route: NO_ROUTING_FIELDS,
    dataText: "",
    readable: false,
  });
}
