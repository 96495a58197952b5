/**
 * The result of validating a body in `reading.ts`. It has three implementations, of which the first
 * two compute their fields on demand:
 *
 * - `CanonicalValidation`, for an envelope that is laid out exactly as the encoder writes it.
 * - `PlainValidation`, for a _plain_ envelope: compact JSON that `plain_members.ts` can match.
 * - `FullValidation`, for every other body, including invalid ones.
 *
 * @module
 */

import { SCHEMA_VERSION } from "./contract.ts";
import type { EnvelopeWarning, IncomingEnvelope, JsonObject } from "./envelope.ts";
import { isNonBlankString, isObject, normalizeEnvelope, ownProperty } from "./fold.ts";
import { holdsLongInteger, mayHoldLongInteger } from "./numbers.ts";
import type { PlainMembers } from "./plain_members.ts";
import type { Frame, RoutingFields } from "./routing_fields.ts";
import { textOf } from "./text.ts";

/** The result of validating a whole body. A worker validates a body before any handler runs. */
// Contract: C44–C48.
export interface Validation {
  /**
   * `ok` for a valid envelope. `no_identity` if its only fault is that neither `job` nor `urn` is a
   * non-blank string. `poison` if it is malformed in another way. A worker treats both failures
   * alike. `missing` and `versionSupported` are separate checks, which do not affect the status.
   */
  readonly status: "ok" | "no_identity" | "poison";
  /** Why the status is not `ok`; empty if it is. It never quotes the body. */
  readonly cause: string;
  /** The payload; null when it is missing or null. */
  readonly data: JsonObject | null;
  /** The `meta` field without forbidden fields; empty when it is missing. */
  readonly meta: JsonObject;
  /** `attempts` as written in the body; 0 when it is missing or null. */
  readonly envelopeAttempts: number;
  /**
   * The names of the required fields that are missing, null or blank. The required fields are
   * `trace_id`, `data`, `meta`, `attempts` and `meta.schema_version`.
   */
  readonly missing: readonly string[];
  /** False when `meta.schema_version` is present and is not 1. */
  // Contract: C47.
  readonly versionSupported: boolean;
  /** True when `data` contains integers beyond 2^53, which a `number` may not represent exactly. */
  readonly inexactIntegers: boolean;
  /** Warnings about fields that were removed or ignored. */
  readonly warnings: readonly EnvelopeWarning[];
  /**
   * True when the whole body is laid out as this library's encoder writes it, so that it can be
   * edited without another scan.
   */
  readonly canonical: boolean;
  /**
   * Returns the envelope, with `urn` renamed to `job` and forbidden fields removed. It is empty if
   * the body is not a JSON object.
   */
  envelope(): IncomingEnvelope;
}

const EMPTY_LIST: readonly never[] = /* @__PURE__ */ Object.freeze([]);

/** A validation with the extra fields that only the library itself uses. */
export interface DetailedValidation extends Validation {
  readonly route: RoutingFields;
  /** True when the body is a JSON object, even if it is not a valid envelope. */
  readonly readable: boolean;
}

/** The fields that are the same for every envelope that has been proved valid and complete. */
abstract class CompleteValidation {
  get status(): "ok" {
    return "ok";
  }

  get cause(): string {
    return "";
  }

  get missing(): readonly string[] {
    return EMPTY_LIST;
  }

  get versionSupported(): boolean {
    return true;
  }

  get warnings(): readonly EnvelopeWarning[] {
    return EMPTY_LIST;
  }

  get readable(): boolean {
    return true;
  }
}

/** The result for a canonical envelope. The text around `data`, its `Frame`, supplies the rest. */
export class CanonicalValidation extends CompleteValidation implements DetailedValidation {
  readonly data: JsonObject;
  readonly route: Frame;
  readonly #body: Uint8Array | string;
  #meta: JsonObject | undefined;
  #inexactIntegers: boolean | undefined;

  constructor(body: Uint8Array | string, frame: Frame, data: JsonObject) {
    super();
    this.data = data;
    this.route = frame;
    this.#body = body;
  }

  get canonical(): boolean {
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
      holdsLongInteger(this.#sliceDataText());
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

  #sliceDataText(): string {
    const text = textOf(this.#body) ?? "";
    return text.slice(this.route.dataStart, text.length - this.route.dataTail);
  }
}

/** The result for a plain envelope. The text around `data` is parsed only on demand. */
export class PlainValidation extends CompleteValidation implements DetailedValidation {
  readonly data: JsonObject;
  readonly route: PlainMembers;
  readonly canonical = false;
  readonly #dataText: string;
  #envelope: IncomingEnvelope | undefined;
  #inexactIntegers: boolean | undefined;

  constructor(members: PlainMembers, data: JsonObject, dataText: string) {
    super();
    this.data = data;
    this.route = members;
    this.#dataText = dataText;
  }

  get envelopeAttempts(): number {
    return this.route.attempts;
  }

  get meta(): JsonObject {
    return this.envelope()["meta"] as JsonObject;
  }

  get inexactIntegers(): boolean {
    return this.#inexactIntegers ??= mayHoldLongInteger(this.#dataText) &&
      holdsLongInteger(this.#dataText);
  }

  envelope(): IncomingEnvelope {
    // `around` is the envelope's text with `null` in place of `data`.
    return this.#envelope ??= Object.assign(JSON.parse(this.route.around), { data: this.data });
  }
}

export interface FullValidationInput {
  readonly status: "ok" | "no_identity" | "poison";
  readonly cause: string;
  /** The parsed body, before `urn` is renamed and forbidden fields are removed. */
  readonly parsed: IncomingEnvelope;
  readonly route: RoutingFields;
  /** The JSON text of `data`; empty if there is none. */
  readonly dataText: string;
  readonly readable: boolean;
}

/** The result for a body of any other shape, valid or not. */
export class FullValidation implements DetailedValidation {
  readonly status: "ok" | "no_identity" | "poison";
  readonly cause: string;
  readonly data: JsonObject | null;
  readonly meta: JsonObject;
  readonly envelopeAttempts: number;
  readonly missing: readonly string[];
  readonly versionSupported: boolean;
  readonly warnings: readonly EnvelopeWarning[];
  readonly canonical = false;
  readonly route: RoutingFields;
  readonly readable: boolean;
  readonly #envelope: IncomingEnvelope;
  readonly #dataText: string;

  constructor(input: FullValidationInput) {
    const { envelope, warnings } = normalizeEnvelope(input.parsed);
    const data = ownProperty(envelope, "data");
    const meta = ownProperty(envelope, "meta");
    const attempts = ownProperty(envelope, "attempts");
    const version = ownProperty(meta, "schema_version") ?? null;
    this.status = input.status;
    this.cause = input.cause;
    this.data = isObject(data) ? data as JsonObject : null;
    this.meta = isObject(meta) ? meta as JsonObject : {};
    this.envelopeAttempts = typeof attempts === "number" ? attempts : 0;
    this.missing = listMissingFields(envelope);
    this.versionSupported = version === null || version === SCHEMA_VERSION;
    this.#dataText = input.dataText;
    this.warnings = warnings;
    this.route = input.route;
    this.readable = input.readable;
    this.#envelope = envelope;
  }

  get inexactIntegers(): boolean {
    // The quick test, `mayHoldLongInteger`, needs a delimiter on both sides of a number. It would
    // miss a `data` that is itself a bare number, so skip it unless `data` is an object.
    const text = this.#dataText;
    return (this.data === null || mayHoldLongInteger(text)) && holdsLongInteger(text);
  }

  envelope(): IncomingEnvelope {
    return this.#envelope;
  }
}

/** Lists the required fields that an envelope does not have. Contract: C48. */
function listMissingFields(envelope: IncomingEnvelope): readonly string[] {
  const missing: string[] = [];
  if (!isNonBlankString(ownProperty(envelope, "trace_id"))) missing.push("trace_id");
  for (const name of ["data", "meta", "attempts"]) {
    if ((ownProperty(envelope, name) ?? null) === null) missing.push(name);
  }
  const meta = ownProperty(envelope, "meta");
  if (isObject(meta) && (ownProperty(meta, "schema_version") ?? null) === null) {
    missing.push("meta.schema_version");
  }
  return missing.length === 0 ? EMPTY_LIST : missing;
}
