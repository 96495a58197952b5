/**
 * Lets the `gdpr` plugin change a message's data in its encoded body, which saves decoding the data
 * and encoding it again.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { validateBody } from "../../core/reading.ts";
import type { PublishChange, PublishContext } from "../api/plugin.ts";

/** The body of a message that no plugin has decoded or changed. */
export interface EditableBody {
  /** The envelope as compact JSON. It must not be modified. */
  readonly bytes: Uint8Array;
  /** Returns the argument of `next` for a body that differs from `bytes` only inside `data`. */
  toChange(editedBytes: Uint8Array): PublishChange;
}

export function decodeData(body: Uint8Array): JsonObject {
  return validateBody(body, { bigint: true }).data as JsonObject;
}

/**
 * A change of `data` that is already encoded. A plugin that wraps another one may read, copy or
 * modify the change, so it also works as a plain `{ data }`, which is decoded on first use.
 */
export class BodyChange {
  static readonly #DATA_PROPERTY: PropertyDescriptor & ThisType<BodyChange> = {
    enumerable: true,
    get(): JsonObject {
      return this.#data ??= decodeData(this.#body);
    },
    set(data: JsonObject): void {
      this.#data = data;
    },
  };

  declare data: JsonObject;
  readonly #context: PublishContext;
  readonly #body: Uint8Array;
  #data: JsonObject | undefined;

  constructor(context: PublishContext, body: Uint8Array) {
    this.#context = context;
    this.#body = body;
    Object.defineProperty(this, "data", BodyChange.#DATA_PROPERTY);
  }

  /** Returns the body, if the change was made for `context` and nobody has used it since. */
  bodyFor(context: PublishContext): Uint8Array | undefined {
    const isUnused = this.#data === undefined && Object.keys(this).length === 1;
    return isUnused && context === this.#context ? this.#body : undefined;
  }
}
