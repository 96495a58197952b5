/**
 * Validates and normalizes the inputs of a new message. `EnvelopeCodec.make` and the publisher's
 * `encodeNew` share these checks, so that both accept the same messages.
 *
 * @module
 */

import { trimAscii } from "./blank.ts";
import { BIGINT_MARK, CORE_META, DEFAULT_QUEUE, FORBIDDEN_META, PARTS_MEMBER } from "./contract.ts";
import { BabelQueueError, EnvelopeKeyError } from "./errors.ts";
import { isObject } from "./fold.ts";
import { applyToJson, escapePointerKey } from "./json.ts";

/** Trims the URN, and throws if it is then empty or is not a string. Contract: C90. */
export function checkedUrn(urn: string): string {
  const trimmedUrn = typeof urn === "string" ? trimAscii(urn) : "";
  if (trimmedUrn === "") {
    throw new BabelQueueError("invalid_envelope", "Cannot create an envelope: the URN is empty");
  }
  return trimmedUrn;
}

/** Trims the trace id, or generates a new id if it is missing or blank. Contract: C91. */
export function traceIdOf(traceId: string | null | undefined, newId: () => string): string {
  return trimAscii(readStringOption("traceId", traceId)) || newId();
}

/** Returns the queue's name, or the default if it is missing or empty. Contract: C94. */
export function checkedQueue(queue: string | undefined): string {
  return readStringOption("queue", queue) || DEFAULT_QUEUE;
}

/**
 * Returns a string option, or `""` if it is absent. Throws for any other type, because every
 * consumer would reject the resulting envelope as malformed.
 */
function readStringOption(name: string, value: unknown): string {
  if (typeof value === "string") return value;
  if (value === undefined || value === null) return "";
  const description = Array.isArray(value)
    ? "an array"
    : typeof value === "object" || typeof value === "function"
    ? `of type ${typeof value}`
    : String(value);
  throw new BabelQueueError(
    "invalid_envelope",
    `Cannot create an envelope: '${name}' must be a string, but is ${description}`,
  );
}

/** Returns the payload, which must be a JSON object. Nullish becomes `{}`. Contract: C92, GR-3. */
export function checkedData(data: object | null | undefined): object {
  return toJsonObject(data ?? {}, "data");
}

/** Applies any `toJSON` of the envelope field `name`, and throws unless the result is an object. */
function toJsonObject(input: unknown, name: string): Record<string, unknown> {
  const value = applyToJson(input, name, `/${name}`);
  if (isObject(value)) return value;
  const actualType = Array.isArray(value) ? "an array" : value === null ? "null" : typeof value;
  throw new BabelQueueError(
    "invalid_data",
    `Cannot encode /${name}: it must be a JSON object, not ${actualType}`,
  );
}

/**
 * Returns the user's extension fields for `meta`, after any `toJSON`. Throws if an extension has
 * the name of a core or forbidden field. Contract: C51, C52.
 */
export function checkedExtensions(
  meta: Readonly<Record<string, unknown>>,
): Readonly<Record<string, unknown>> {
  const extensions = toJsonObject(meta, "meta");
  for (const name of Object.keys(extensions)) {
    if (!CORE_META.includes(name) && !FORBIDDEN_META.includes(name)) continue;
    const pointer = `/meta/${escapePointerKey(name)}`;
    throw new EnvelopeKeyError(
      pointer,
      `Cannot write ${pointer}: ${
        FORBIDDEN_META.includes(name) ? "the field is forbidden" : "the field is reserved"
      }`,
    );
  }
  if (!Object.hasOwn(extensions, BIGINT_MARK) && !Object.hasOwn(extensions, PARTS_MEMBER)) {
    return extensions;
  }
  // A handler has passed its own message's `meta` on. These two do not describe the new message.
  const { [BIGINT_MARK]: _mark, [PARTS_MEMBER]: _parts, ...others } = extensions;
  return others;
}
