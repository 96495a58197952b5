/**
 * Gives the `gdpr` plugin the data of a publish in the form that is cheapest to encrypt: an outline
 * of the body, or a copy of the payload if another plugin has read or changed it.
 *
 * @module
 */

import type { JsonObject } from "../core/envelope.ts";
import { getOwnMember } from "../core/exact_numbers.ts";
import type { PublishChange, PublishContext } from "../runtime/api/plugin.ts";
import type { EditableBody } from "../runtime/publish/body_change.ts";
import type { Cipher } from "./cipher.ts";
import { copyAsSent } from "./copy.ts";
import { keysOf, type MarkedValue, readField, writeField } from "./marked_values.ts";
import { outlineOf, replaceSpans, type Span } from "./outline.ts";
import type { PayloadPosition } from "./places.ts";
import { encryptFields } from "./protect.ts";

/** The data of one publish, before encryption. */
export interface OutgoingData {
  /** What to search for marked values. */
  readonly data: unknown;
  /** Encrypts the marked values of `data`, and returns the argument of `next`. */
  encrypt(fields: readonly MarkedValue[], cipher: Cipher): Promise<PublishChange>;
}

/** A context that the client made. A tool, or a plugin that wraps `gdpr`, may pass another. */
interface ClientContext extends PublishContext {
  "~editableBody"?(context: PublishContext): EditableBody | undefined;
}

/**
 * Takes a snapshot of a message's data, whose place is `root`.
 *
 * @param exact The same data with exact numbers, whose literals the ciphertexts keep.
 */
export function outgoingDataOf(
  message: ClientContext,
  root: PayloadPosition,
  exact?: JsonObject,
): OutgoingData {
  const body = exact === undefined && message["~editableBody"]?.(message);
  return body ? fromBody(body, root) : fromCopy(copyAsSent(message.data), exact);
}

function fromCopy(data: JsonObject, exact: JsonObject | undefined): OutgoingData {
  return {
    data,
    encrypt(fields, cipher): Promise<PublishChange> {
      for (const field of exact === undefined ? [] : fields) {
        writeField(
          field,
          keysOf(field).map(String).reduce(getOwnMember, exact) ?? readField(field),
        );
      }
      return encryptFields(fields, cipher).then(() => ({ data }));
    },
  };
}

function fromBody({ bytes, toChange }: EditableBody, root: PayloadPosition): OutgoingData {
  const spanOf = (field: MarkedValue): Span => readField(field) as Span;
  return {
    data: outlineOf(bytes, root),
    async encrypt(fields, cipher): Promise<PublishChange> {
      const spans = fields.map(spanOf);
      // A span is the value's JSON text already. The cipher gets a copy, which it may overwrite.
      await encryptFields(fields, cipher, (field) => {
        const { start, end } = spanOf(field);
        return bytes.slice(start, end);
      });
      const ciphertexts = fields.map(readField) as string[];
      const replacements = spans.map(({ start, end }, index) => {
        return { start, end, json: JSON.stringify(ciphertexts[index]) };
      });
      const change = toChange(replaceSpans(bytes, replacements));
      // Copying the change has the data encoded again, and the encoder notes a lone surrogate.
      return ciphertexts.every((text) => text.isWellFormed()) ? change : { ...change };
    },
  };
}
