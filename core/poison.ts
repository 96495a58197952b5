/**
 * Builds the dead letter for a _poison message_, a body that is not a valid envelope or exceeds the
 * worker's limits. The dead letter preserves the body: either the `dead_letter` field is spliced
 * into the body's JSON object, or the body is wrapped in a new object.
 * Contract: C112–C119, G13, G14.
 *
 * @module
 */

import { toBase64 } from "./base64.ts";
import { createDeadLetterBlock } from "./dead_letter.ts";
import type { DeadLetter } from "./envelope.ts";
import { lastMember, scanLayout } from "./layout.ts";
import { escapedParts, everyPiece, joinParts } from "./pieces.ts";
import { hasLoneSurrogateEscape } from "./surrogates.ts";
import { orUndefined } from "./thrown.ts";

const QUOTE = 0x22;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

/**
 * Input of {@linkcode poisonBlock}.
 */
export interface PoisonOptions {
  /** Why the body cannot be handled. It must not quote the body. */
  readonly cause: string;
  /** The queue that the message was received from. */
  readonly originalQueue: string;
  /** The number of earlier deliveries, or 0 if it is unknown. */
  readonly attempts: number;
  /** The current time, in Unix milliseconds. */
  readonly failedAtMs: number;
}

/**
 * Creates the _block_ for a poison message: the value of its dead letter's `dead_letter` field.
 *
 * @param options Why, where and when the message failed.
 * @returns The block, with `poison` as its reason.
 */
// Contract: C119.
export function poisonBlock(options: PoisonOptions): DeadLetter {
  return createDeadLetterBlock({
    reason: "poison",
    error: `Undecodable BabelQueue body: ${options.cause}`,
    exception: "BabelQueueError",
    ...options,
  });
}

/**
 * Creates the dead letter for a poison message.
 *
 * If the body is a strict JSON object without a `dead_letter` field, its contents are kept byte for
 * byte and the block is appended. Any other body is stored in the `raw` field of a new object, as
 * base64 if it is not valid UTF-8. A large body is never parsed as a whole.
 *
 * @param body The body, exactly as it was received.
 * @param block The value of the `dead_letter` field, from {@linkcode poisonBlock}.
 * @returns The body to publish to the dead-letter queue.
 */
export function poisonRecord(body: Uint8Array, block: DeadLetter): Uint8Array<ArrayBuffer> {
  const deadLetterTail = `"dead_letter":${JSON.stringify(block)}}`;
  // `everyPiece` checks a large body in pieces, each of which is a JSON document of its own.
  if (everyPiece(body, isSpliceable)) {
    const unclosedObject = body.subarray(body.indexOf(OPEN_OBJECT), body.lastIndexOf(CLOSE_OBJECT));
    // An object without any quote has no keys, so the new field needs no comma before it.
    return joinParts(
      unclosedObject.includes(QUOTE)
        ? [unclosedObject, `,${deadLetterTail}`]
        : [`{${deadLetterTail}`],
    );
  }
  const escapedBodyParts = escapedParts(body);
  return joinParts(
    escapedBodyParts === null
      ? ['{"raw":"', toBase64(body), `","raw_encoding":"base64",${deadLetterTail}`]
      : ['{"raw":"', ...escapedBodyParts, `",${deadLetterTail}`],
  );
}

/**
 * Returns true if `dead_letter` can be spliced in: the text is a valid JSON object that has neither
 * that field nor an escaped lone surrogate. Contract: C112, C116.
 */
function isSpliceable(text: string): boolean {
  const layoutOrProblem = scanLayout(text);
  return typeof layoutOrProblem !== "string" &&
    lastMember(layoutOrProblem, "dead_letter") === undefined &&
    !hasLoneSurrogateEscape(text) && orUndefined(() => JSON.parse(text)) !== undefined;
}
