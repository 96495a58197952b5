/**
 * Helpers for headers, the string map that is sent alongside a body and never inside it.
 *
 * One header is the _replay marker_. A redrive can set it so that handlers skip external side
 * effects, such as an email that was already sent. Contract: C199–C205, C303, C304.
 *
 * @module
 */

import { catchRejection } from "./thrown.ts";

/** A message's headers, in an object without a prototype. */
// Contract: C303, C315.
export type HeaderCarrier = Readonly<Record<string, string>>;

/** The header that marks a message as a replay. Any non-empty value counts. */
// Contract: C199.
export const HEADER_REPLAY_BYPASS = "bq-replay-bypass";

/**
 * The header that carries the W3C trace context.
 *
 * @internal Exported for the packages of this library.
 */
export const HEADER_TRACEPARENT = "traceparent";

/**
 * The header that carries the W3C trace state.
 *
 * @internal Exported for the packages of this library.
 */
export const HEADER_TRACESTATE = "tracestate";

/**
 * Copies headers and converts their values to strings. It drops entries with an empty name, or
 * with an empty or null value.
 *
 * @param headers The headers. Null and undefined count as no headers.
 * @returns A new map without a prototype.
 * @internal Exported for the packages of this library.
 */
// Contract: C304.
export function sanitizeHeaders(
  headers: Readonly<Record<string, unknown>> | null | undefined,
): HeaderCarrier {
  const sanitized = emptyHeaders();
  if (typeof headers !== "object" || headers === null) return sanitized;
  for (const name of Object.keys(headers)) {
    const value = stringifyHeaderValue(headers[name]);
    if (name !== "" && value !== "") sanitized[name] = value;
  }
  return sanitized;
}

/**
 * Returns the headers for a dead letter: the delivery's headers without the replay marker. The
 * marker is removed so that a later redrive runs the side effects, unless it asks to skip them.
 *
 * @param headers The delivery's headers.
 * @returns A copy without the marker, or `headers` itself if it has no marker.
 */
// Contract: G9a.
export function recordHeaders(headers: HeaderCarrier): HeaderCarrier {
  if (!Object.hasOwn(headers, HEADER_REPLAY_BYPASS)) return headers;
  const { [HEADER_REPLAY_BYPASS]: _, ...otherHeaders } = headers;
  return Object.freeze(Object.assign(Object.create(null), otherHeaders));
}

/**
 * Returns true if a message is a replay. Even a marker of `0` or `false` means a replay.
 *
 * @param headers The delivery's headers.
 * @returns True if the replay marker is present and not empty.
 */
// Contract: C199.
export function isReplay(
  headers: Readonly<Record<string, unknown>> | null | undefined,
): boolean {
  if (typeof headers !== "object" || headers === null) return false;
  if (!Object.hasOwn(headers, HEADER_REPLAY_BYPASS)) return false;
  return stringifyHeaderValue(headers[HEADER_REPLAY_BYPASS]) !== "";
}

/** Options of {@linkcode bypassExternalEffects}. */
export interface BypassOptions {
  /**
   * Called when the effect is skipped, for example to count or log skipped effects.
   *
   * @default {undefined}
   */
  readonly onBypass?: () => void;
}

/**
 * Runs an external side effect, unless the message is a replay. Wrap only side effects: the marker
 * is not authenticated, so authorization, validation and limits must run on a replay too.
 *
 * @param headers The delivery's headers.
 * @param effect The function that performs the side effect.
 * @param options The callback for a skipped effect.
 * @returns The result of the effect, or undefined when it was skipped.
 *
 * @example Skip an e-mail on a replay
 * ```ts
 * import { bypassExternalEffects } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const send = () => "sent";
 * assert.equal(await bypassExternalEffects({}, send), "sent");
 * assert.equal(await bypassExternalEffects({ "bq-replay-bypass": "1" }, send), undefined);
 * ```
 */
// Contract: C200, C203, C204.
export async function bypassExternalEffects<T>(
  headers: Readonly<Record<string, unknown>> | null | undefined,
  effect: () => T | Promise<T>,
  options: BypassOptions = {},
): Promise<T | undefined> {
  if (isReplay(headers)) {
    catchRejection("onBypass", options.onBypass?.());
    return undefined;
  }
  return await effect();
}

function emptyHeaders(): Record<string, string> {
  return Object.create(null) as Record<string, string>;
}

/** Returns `""` for null or undefined, and for a value whose conversion to a string throws. */
function stringifyHeaderValue(value: unknown): string {
  if (typeof value === "string") return value;
  if (value === null || value === undefined) return "";
  try {
    return String(value);
  } catch {
    return "";
  }
}
