/**
 * Reading a body: the routing fields without parsing `data`, and the validation on the whole of it.
 *
 * @module
 */

import { MAX_NESTING, SCHEMA_VERSION } from "./contract.ts";
import type { EnvelopeWarning, IncomingEnvelope, JsonObject } from "./envelope.ts";
import { fold, isIdentity, isObject, own } from "./fold.ts";
import { illTyped, lastMember, layoutOf } from "./layout.ts";
import {
  hasManyDigits,
  holdsLongInteger,
  mayHoldLongInteger,
  overflows,
  parseExactly,
} from "./numbers.ts";
import { isPlain } from "./prescan.ts";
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

/** Options of reading a body. */
export interface ReadOptions {
  /**
   * Gives integers beyond 2^53 inside `data` as `bigint`. Without it they are rounded, as by
   * `JSON.parse`.
   *
   * @default {false}
   */
  readonly bigint?: boolean;
  /**
   * True refuses two things anywhere in the body: a number that is not a finite double, and an
   * escaped lone surrogate. A broker that decodes bodies refuses them too. Contract: R33, R35.
   *
   * @default {false}
   */
  readonly wide?: boolean;
}

/** Validation of a whole body, decided once, before a handler runs. Contract: C44–C48. */
export interface Validation {
  /**
   * `ok`; `no_identity` when neither `job` nor `urn` is a non-blank string; `poison` when the body
   * breaks a rule. The last two are settled in the same way.
   */
  readonly status: "ok" | "no_identity" | "poison";
  /** The reason why it is not `ok`; empty otherwise. It never quotes the body. */
  readonly cause: string;
  /** The payload; null when it is missing or null. */
  readonly data: JsonObject | null;
  /** The `meta` member without forbidden members; empty when it is missing. */
  readonly meta: JsonObject;
  /** `attempts` as in the bytes, 0 when it is missing or null. */
  readonly envelopeAttempts: number;
  /**
   * The required members that are missing, null or blank, of these: `trace_id`, `data`, `meta`,
   * `attempts`, `meta.schema_version`.
   */
  readonly missing: readonly string[];
  /** False when `meta.schema_version` is there and not 1. Contract: C47. */
  readonly versionSupported: boolean;
  /** True when `data` contains integers beyond 2^53. */
  readonly inexactIntegers: boolean;
  /** Members that reading removed or ignored. */
  readonly warnings: readonly EnvelopeWarning[];
  /** True when the body has the canonical shape throughout, so that a splice need not look at it again. */
  readonly canonical: boolean;
  /** The envelope: `urn` folded into `job`, forbidden members removed; empty when the body is no JSON object. */
  envelope(): IncomingEnvelope;
}

/**
 * A body that is being read. It keeps the bytes and parses nothing by itself; on a body of the
 * canonical shape the routing fields cost the same for every size.
 *
 * The routing fields do not look at `data`, so they say nothing about the rest of the body. Only
 * after {@linkcode EnvelopeReading.validate} are they final: a member repeated behind `data` is found
 * there.
 */
export class EnvelopeReading {
  /** The body as it was received. */
  readonly body: Uint8Array | string;
  readonly #options: ReadOptions;
  #route: RoutingFields | undefined;
  #validation: Validation | undefined;

  /**
   * Begins a reading; nothing is parsed yet.
   *
   * @param body The body, bytes or text.
   * @param options How it is read.
   */
  constructor(body: Uint8Array | string, options?: ReadOptions) {
    // What is neither has no bytes at all.
    this.body = typeof body === "string" || ArrayBuffer.isView(body) ? body : "";
    this.#options = { bigint: options?.bigint === true, wide: options?.wide === true };
  }

  /** The URN to route on; empty without an identity. Contract: C99. */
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

  /** Earlier deliveries as the body counts them, 0 to 2^53-1; null when it does not say. Contract: C139a. */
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
 * Begins to read a body. It never throws, whatever the bytes.
 *
 * @param body The body, bytes or text.
 * @param options How it is read.
 * @returns The reading.
 *
 * @example RoutingFields without parsing the payload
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

const NOT_FINITE = "data holds a number that is no finite double";
const NOT_FINITE_ANYWHERE = "the body holds a number that is no finite double";
const HALF_PAIR = "the body escapes half a surrogate pair";
const NOT_JSON = "the body is no valid JSON";
const NO_IDENTITY = "neither job nor urn is a string that is not blank";

/** Validates a body. */
export function validateBody(body: Uint8Array | string, options: ReadOptions): DetailedValidation {
  const text = textOf(body);
  if (text === null) return unreadable("poison", "the body is not valid UTF-8");
  const frame = frameOfText(text);
  return (frame && validateFrame(body, text, frame, options)) ?? validateText(body, text, options);
}

/** Validates a canonical envelope; null when it needs the slow path. */
function validateFrame(
  body: Uint8Array | string,
  text: string,
  frame: Frame,
  { bigint = false, wide = false }: ReadOptions,
): DetailedValidation | null {
  const slice = text.slice(frame.dataStart, text.length - frame.dataTail);
  const room = MAX_NESTING - 1;
  // The offsets count characters, so in bytes they include at least all of `data`.
  const plain = body instanceof Uint8Array &&
    isPlain(body, frame.dataStart, body.length - frame.dataTail, room) && !hasManyDigits(slice);
  if (!plain && (nestsTooDeep(slice, room) || overflows(slice))) return null;
  // Outside of its data a canonical envelope has neither escapes nor numbers of any length.
  if (wide && splitsPair(slice)) return null;
  try {
    const data = bigint && mayHoldLongInteger(body) ? parseExactly(slice) : JSON.parse(slice);
    return new CanonicalValidation(body, frame, data as JsonObject);
  } catch {
    return null;
  }
}

/** Validates a body of any shape. */
function validateText(
  body: Uint8Array | string,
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
  let inexact = false;
  if (data !== undefined && mayHoldLongInteger(body)) {
    const slice = text.slice(data.valueStart, data.valueEnd);
    inexact = holdsLongInteger(slice);
    if (bigint && inexact) parsed["data"] = parseExactly(slice);
  }
  const status = cause !== null ? "poison" : route.urn === "" ? "no_identity" : "ok";
  return new FullValidation({
    status,
    cause: cause ?? (status === "ok" ? "" : NO_IDENTITY),
    parsed,
    route,
    inexactIntegers: inexact,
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
    inexactIntegers: false,
    readable: false,
  });
}

const NONE: readonly never[] = /* @__PURE__ */ Object.freeze([]);

/** A status, and what only the codec asks. */
export interface DetailedValidation extends Validation {
  /** The routing fields. */
  readonly route: RoutingFields;
  /** True when the body is a JSON object at all. */
  readonly readable: boolean;
}

/** The validation on a canonical envelope, which is `ok` and complete. */
export class CanonicalValidation implements DetailedValidation {
  readonly data: JsonObject;
  readonly route: Frame;
  readonly #body: Uint8Array | string;
  #meta: JsonObject | undefined;
  #inexactIntegers: boolean | undefined;

  constructor(body: Uint8Array | string, frame: Frame, data: JsonObject) {
    this.data = data;
    this.route = frame;
    this.#body = body;
  }

  get status(): "ok" {
    return "ok";
  }

  get cause(): string {
    return "";
  }

  get missing(): readonly string[] {
    return NONE;
  }

  get versionSupported(): boolean {
    return true;
  }

  get warnings(): readonly EnvelopeWarning[] {
    return NONE;
  }

  get canonical(): boolean {
    return true;
  }

  get readable(): boolean {
    return true;
  }

  get envelopeAttempts(): number {
    return this.route.envelopeAttempts;
  }

  get meta(): JsonObject {
    const { messageId, queue, lang, createdAt } = this.route;
    return this.#meta ??= {
      id: messageId,
      queue,
      lang,
      schema_version: SCHEMA_VERSION,
      created_at: createdAt,
    };
  }

  get inexactIntegers(): boolean {
    return this.#inexactIntegers ??= mayHoldLongInteger(this.#body) &&
      holdsLongInteger(this.#dataText());
  }

  envelope(): IncomingEnvelope {
    const { urn, traceId, envelopeAttempts } = this.route;
    return {
      job: urn,
      trace_id: traceId,
      data: this.data,
      meta: this.meta,
      attempts: envelopeAttempts,
    };
  }

  #dataText(): string {
    const text = textOf(this.#body) ?? "";
    return text.slice(this.route.dataStart, text.length - this.route.dataTail);
  }
}

/** Input of a {@linkcode FullValidation}. */
export interface Findings {
  readonly status: "ok" | "no_identity" | "poison";
  readonly cause: string;
  readonly parsed: IncomingEnvelope;
  readonly route: RoutingFields;
  readonly inexactIntegers: boolean;
  readonly readable: boolean;
}

/** The validation on a body of any other shape. */
export class FullValidation implements DetailedValidation {
  readonly status: "ok" | "no_identity" | "poison";
  readonly cause: string;
  readonly data: JsonObject | null;
  readonly meta: JsonObject;
  readonly envelopeAttempts: number;
  readonly missing: readonly string[];
  readonly versionSupported: boolean;
  readonly inexactIntegers: boolean;
  readonly warnings: readonly EnvelopeWarning[];
  readonly canonical = false;
  readonly route: RoutingFields;
  readonly readable: boolean;
  readonly #envelope: IncomingEnvelope;

  constructor(findings: Findings) {
    const { envelope, warnings } = fold(findings.parsed);
    const data = own(envelope, "data");
    const meta = own(envelope, "meta");
    const attempts = own(envelope, "attempts");
    const version = own(meta, "schema_version") ?? null;
    this.status = findings.status;
    this.cause = findings.cause;
    this.data = isObject(data) ? data as JsonObject : null;
    this.meta = isObject(meta) ? meta as JsonObject : {};
    this.envelopeAttempts = typeof attempts === "number" ? attempts : 0;
    this.missing = missingOf(envelope);
    this.versionSupported = version === null || version === SCHEMA_VERSION;
    this.inexactIntegers = findings.inexactIntegers;
    this.warnings = warnings;
    this.route = findings.route;
    this.readable = findings.readable;
    this.#envelope = envelope;
  }

  envelope(): IncomingEnvelope {
    return this.#envelope;
  }
}

/** Members of a complete envelope that this one lacks. Contract: C48. */
function missingOf(envelope: IncomingEnvelope): readonly string[] {
  const missing: string[] = [];
  if (!isIdentity(own(envelope, "trace_id"))) missing.push("trace_id");
  for (const name of ["data", "meta", "attempts"]) {
    if ((own(envelope, name) ?? null) === null) missing.push(name);
  }
  const meta = own(envelope, "meta");
  if (isObject(meta) && (own(meta, "schema_version") ?? null) === null) {
    missing.push("meta.schema_version");
  }
  return missing.length === 0 ? NONE : missing;
}
