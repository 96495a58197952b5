/**
 * The checks that making an envelope and encoding a new one share.
 *
 * @module
 */

import { trimAscii } from "./blank.ts";
import { CORE_META, DEFAULT_QUEUE, FORBIDDEN_META } from "./contract.ts";
import { BabelQueueError, EnvelopeKeyError } from "./errors.ts";
import { isObject } from "./fold.ts";
import { applyToJson, escape } from "./json.ts";

/** The URN of a new message, trimmed. Contract: C90. */
export function checkedUrn(urn: string): string {
  const job = typeof urn === "string" ? trimAscii(urn) : "";
  if (job === "") {
    throw new BabelQueueError("invalid_envelope", "Cannot make an envelope: the URN is empty");
  }
  return job;
}

/** On publish, a missing or blank trace id gives a new one. Any other is trimmed. Contract: C91. */
export function traceIdOf(traceId: string | null | undefined, newId: () => string): string {
  return trimAscii(optionalText("traceId", traceId)) || newId();
}

/** The queue of a new message. Contract: C94. */
export function checkedQueue(queue: string | undefined): string {
  return optionalText("queue", queue) || DEFAULT_QUEUE;
}

/** Returns the value of an option, or an empty string when it is absent; any other type would be poison to every reader. */
function optionalText(name: string, value: unknown): string {
  if (typeof value === "string") return value;
  if (value === undefined || value === null) return "";
  const what = Array.isArray(value)
    ? "an array"
    : typeof value === "object" || typeof value === "function"
    ? `of type ${typeof value}`
    : String(value);
  throw new BabelQueueError(
    "invalid_envelope",
    `Cannot make an envelope: '${name}' is ${what}, and must be a string`,
  );
}

/** The payload of a new message, as an object that may be written. Contract: C92, GR-3. */
export function checkedData(data: object | null | undefined): object {
  return objectOf(data ?? {}, "data");
}

/** Returns the object to write as a member that has to be an object. */
function objectOf(given: unknown, name: string): Record<string, unknown> {
  const value = applyToJson(given, name, `/${name}`);
  if (isObject(value)) return value;
  const what = Array.isArray(value) ? "an array" : value === null ? "null" : typeof value;
  throw new BabelQueueError(
    "invalid_data",
    `Cannot encode /${name}: it must be a JSON object, not ${what}`,
  );
}

/** The extensions of `meta` as they are written; none may be named like a member of the contract. Contract: C51, C52. */
export function extensionsOf(
  meta: Readonly<Record<string, unknown>>,
): Readonly<Record<string, unknown>> {
  const extensions = objectOf(meta, "meta");
  for (const name of Object.keys(extensions)) {
    if (!CORE_META.includes(name) && !FORBIDDEN_META.includes(name)) continue;
    const pointer = `/meta/${escape(name)}`;
    throw new EnvelopeKeyError(
      pointer,
      `Cannot write ${pointer}: ${
        FORBIDDEN_META.includes(name) ? "the field is forbidden" : "only the codec writes it"
      }`,
    );
  }
  return extensions;
}
