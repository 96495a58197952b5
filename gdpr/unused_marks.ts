/**
 * Warns of the marks of a definition that never reach the plug-in. Their fields stay unencrypted, because
 * the workers that are running would take a ciphertext for the value.
 *
 * @module
 */

import { Once } from "../core/once.ts";
import type { JsonSchema } from "../features/schema/json_schema.ts";
import { isMarked } from "../features/schema/library_export.ts";
import { lostMarksOf } from "../features/schema/standard.ts";
import type { StandardSchema } from "../runtime/api/message.ts";
import type { PublishContext, PublishOrigin } from "../runtime/api/plugin.ts";
import { originOf } from "../runtime/api/other_releases.ts";

/** Tells a `gdpr` plug-in under any name. Registered, because it can come from another copy of this library. */
export const IS_GDPR: unique symbol = /* @__PURE__ */ Symbol.for("@bq/core/gdpr");

const ROLL_OUT: string =
  "Workers must be able to decrypt a field before it is encrypted, so follow " +
  "docs/guides/gdpr.md#turn-encryption-on-while-messages-are-queued";

/** Gives the warnings of one plug-in, once for each URN. */
export class UnusedMarks {
  readonly #onWarning: (message: string) => void;
  readonly #warned: Once = new Once();
  readonly #isMarked: WeakMap<StandardSchema, boolean> = new WeakMap();

  constructor(onWarning: (message: string) => void) {
    this.#onWarning = onWarning;
  }

  /** Warns if the library of a definition has dropped marks from this schema. */
  warnIfExportLostMarks(urn: string, schema: JsonSchema): void {
    const loss = lostMarksOf(schema);
    if (loss === undefined || !this.#warned.first(urn)) return;
    void this.#warn(`In the schema of '${urn}', ${loss}`);
  }

  /** Warns if a message for which the plug-in has no schema comes from a marked definition. */
  warnIfDefinitionHasMarks(message: PublishContext): void {
    const { urn } = message;
    const origin = originOf<PublishOrigin>(message);
    if (origin === undefined) return;
    const { schema } = origin.definition;
    if (!this.#isMarked.has(schema)) this.#isMarked.set(schema, isMarked(schema));
    if (!this.#isMarked.get(schema)) return;
    // Another plug-in of the client may list the definition.
    const hasSeveral =
      origin.plugins.filter((one) => IS_GDPR in one || one.name === "gdpr").length > 1;
    if (hasSeveral || !this.#warned.first(urn)) return;
    void this.#warn(
      `The marked fields of '${urn}' are published unencrypted, because gdpr() has no schema for it. ` +
        "Add its definition to 'schemas'",
    );
  }

  async #warn(text: string): Promise<void> {
    try {
      await this.#onWarning.call(undefined, `${text}. ${ROLL_OUT}`);
    } catch {
      // These warnings must not fail a message, even where `onWarning` turns the others into errors.
    }
  }
}
