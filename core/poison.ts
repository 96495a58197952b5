/**
 * The record of a body that cannot be handled: the body with a `dead_letter` member spliced in, or a
 * wrapper around it. Contract: C112–C119, G13, G14.
 *
 * @module
 */

import { toBase64 } from "./base64.ts";
import { block } from "./dead_letter.ts";
import type { DeadLetter } from "./envelope.ts";
import { lastMember, layoutOf } from "./layout.ts";
import { escapedParts, everyPiece, joinParts } from "./pieces.ts";
import { splitsPair } from "./surrogates.ts";
import { orUndefined } from "./thrown.ts";

const QUOTE = 0x22;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

/**
 * Input of {@linkcode poisonBlock}.
 *
 * @internal Exported for the packages of this library.
 */
export interface PoisonOptions {
  /** The reason why the body cannot be handled. It must not quote the body. */
  readonly cause: string;
  /** Queue that the message was received from. */
  readonly originalQueue: string;
  /** Earlier deliveries as far as they are known; 0 otherwise. */
  readonly attempts: number;
  /** The current time, in Unix milliseconds. */
  readonly failedAtMs: number;
}

/**
 * Makes the `dead_letter` block for a poison message.
 *
 * @param options What happened to the message.
 * @returns The block.
 * @internal Exported for the packages of this library.
 */
// Contract: C119.
export function poisonBlock(options: PoisonOptions): DeadLetter {
  return block({
    reason: "poison",
    error: `Undecodable BabelQueue body: ${options.cause}`,
    exception: "BabelQueueError",
    ...options,
  });
}

/**
 * Makes the dead letter for a poison message. A strict JSON object without a `dead_letter` keeps
 * every byte and gains the block. Any other text goes into `raw`, as base64 if it is not UTF-8. A
 * large body is never parsed as a whole.
 *
 * @param body The body, byte for byte.
 * @param block The block, from {@linkcode poisonBlock}.
 * @returns The dead letter.
 *
 * @internal Exported for the packages of this library.
 *
 * @example Make the dead letter of a body that is not JSON
 * ```ts
 * import { poisonBlock, poisonRecord } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const cause = "the body is no JSON object";
 * const block = poisonBlock({ cause, originalQueue: "orders", attempts: 0, failedAtMs: 0 });
 * const record = poisonRecord(new TextEncoder().encode("not json"), block);
 * assert.equal(JSON.parse(new TextDecoder().decode(record)).raw, "not json");
 * ```
 */
export function poisonRecord(body: Uint8Array, block: DeadLetter): Uint8Array<ArrayBuffer> {
  const member = `"dead_letter":${JSON.stringify(block)}}`;
  if (everyPiece(body, isSpliceable)) {
    const object = body.subarray(body.indexOf(OPEN_OBJECT), body.lastIndexOf(CLOSE_OBJECT));
    return joinParts(object.includes(QUOTE) ? [object, `,${member}`] : [`{${member}`]);
  }
  const escaped = escapedParts(body);
  return joinParts(
    escaped === null
      ? ['{"raw":"', toBase64(body), `","raw_encoding":"base64",${member}`]
      : ['{"raw":"', ...escaped, `",${member}`],
  );
}

/** Returns true for an object that a record may be made of by a splice. Contract: C112, C116. */
function isSpliceable(text: string): boolean {
  const root = layoutOf(text);
  return typeof root !== "string" && lastMember(root, "dead_letter") === undefined &&
    !splitsPair(text) && orUndefined(() => JSON.parse(text)) !== undefined;
}
