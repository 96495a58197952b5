/**
 * Refuses a new message that contains a _lone surrogate_: half of a UTF-16 pair, such as an emoji
 * that `slice()` has cut. The wire contract makes such a body poison, so another SDK may discard it.
 *
 * @module
 */

import { BabelQueueError } from "./errors.ts";
import type { PortabilityFaultListener } from "./portable.ts";
import { escapePointerKey } from "./writable.ts";

/**
 * Checks the final body of a new message. It parses the body, so call it only if the encoder has
 * seen a lone surrogate. The trace id may be inherited, so a surrogate there causes only a warning.
 *
 * @param isAllowed True to warn instead of throwing, whichever field has the surrogate.
 * @throws {BabelQueueError} `invalid_data`, with the path of the first such field.
 */
export function checkLoneSurrogates(
  body: Uint8Array,
  warnNotPortable: PortabilityFaultListener,
  isAllowed: boolean = false,
): void {
  const { trace_id: traceId, ...envelope } = JSON.parse(new TextDecoder().decode(body));
  const pointer = findLoneSurrogate(envelope, "");
  if (pointer !== undefined && !isAllowed) {
    throw new BabelQueueError(
      "invalid_data",
      `Cannot encode ${pointer.toWellFormed()}: it contains a lone surrogate (such as half of an ` +
        "emoji cut by slice()), which other SDKs and Redis's zset layout reject; repair the text " +
        "with toWellFormed()",
    );
  }
  if (pointer !== undefined || !traceId.isWellFormed()) warnNotPortable("surrogate", envelope.job);
}

/** Returns the JSON pointer of the first key or string that contains a lone surrogate. */
function findLoneSurrogate(value: unknown, pointer: string): string | undefined {
  if (typeof value === "string") return value.isWellFormed() ? undefined : pointer;
  if (typeof value !== "object" || value === null) return undefined;
  for (const [key, member] of Object.entries(value)) {
    const memberPointer = `${pointer}/${escapePointerKey(key)}`;
    const found = key.isWellFormed() ? findLoneSurrogate(member, memberPointer) : memberPointer;
    if (found !== undefined) return found;
  }
  return undefined;
}
