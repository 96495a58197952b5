/**
 * Warns about _marks_ (the schema keyword `x-gdpr-sensitive`) that have no effect, because the
 * `gdpr` plugin never sees them or because they do not match the data.
 *
 * The plugin only warns, and leaves these fields unencrypted. If it encrypted them, workers that
 * are already running would mistake the ciphertext for the value.
 *
 * @module
 */

import { Once } from "../core/once.ts";
import { orUndefined } from "../core/thrown.ts";
import type { JsonSchema } from "../features/schema/json_schema.ts";
import { exportWithMarks, isMarked } from "../features/schema/library_export.ts";
import { getLostMarksWarning } from "../features/schema/standard.ts";
import type { StandardSchema } from "../runtime/api/message.ts";
import type { PublishContext, PublishOrigin } from "../runtime/api/plugin.ts";
import type { HandlerContext } from "../runtime/api/context.ts";
import { type MarkedValue, markedValues, pathOf, readField } from "./marked_values.ts";
import { Marks, type PayloadPosition } from "./places.ts";
import { isUndeclaredShape, jsonTypeOf } from "./shapes.ts";

/**
 * Identifies a `gdpr` plugin even if it was renamed. It is a global symbol, because the plugin can
 * come from another copy of this library.
 */
export const IS_GDPR: unique symbol = /* @__PURE__ */ Symbol.for("@bq/core/gdpr");

const ROLLOUT_ADVICE: string =
  "Before publishers get this fix, every worker must be able to decrypt the affected fields; " +
  "see docs/guides/gdpr.md#turn-encryption-on-while-messages-are-queued";

/** Issues these warnings for one plugin, each at most once per URN. */
export class UnusedMarks {
  readonly #onWarning: (message: string) => void;
  readonly #warnOnce: Once = new Once();
  readonly #isMarkedBySchema: WeakMap<StandardSchema, boolean> = new WeakMap();
  /** The starting point for finding a definition's marked fields, or `undefined` if it has none. */
  readonly #rootsByDefinition: WeakMap<object, PayloadPosition | undefined> = new WeakMap();
  /** For each position in a schema, the pairs of JSON type and URN that have been checked. */
  readonly #checkedShapes: WeakMap<PayloadPosition, Set<string>> = new WeakMap();

  constructor(onWarning: (message: string) => void) {
    this.#onWarning = onWarning;
  }

  /** Warns if a definition's schema library dropped marks when it exported this JSON Schema. */
  warnIfExportLostMarks(urn: string, schema: JsonSchema): void {
    const lossDescription = getLostMarksWarning(schema);
    if (lossDescription === undefined || !this.#warnOnce.first(urn)) return;
    void this.#warn(`In the schema of '${urn}', ${lossDescription}. ${ROLLOUT_ADVICE}`);
  }

  /** Warns if a message's definition has marks. Called when the plugin has no schema for it. */
  warnIfDefinitionHasMarks(message: PublishContext): void {
    const { urn } = message;
    const origin = originOf(message);
    if (origin === undefined) return;
    const { schema } = origin.definition;
    if (!this.#isMarkedBySchema.has(schema)) this.#isMarkedBySchema.set(schema, isMarked(schema));
    if (!this.#isMarkedBySchema.get(schema)) return;
    if (hasSeveralGdprPlugins(origin) || !this.#warnOnce.first(urn)) return;
    void this.#warn(
      `The sensitive fields of '${urn}' are published unencrypted, because gdpr() has no schema ` +
        `for this URN. Add the message's definition to 'schemas'. ${ROLLOUT_ADVICE}`,
    );
  }

  /** Warns if a field that only the handler's own definition marks arrives encrypted. */
  warnIfHandlerGetsCiphertext(ctx: HandlerContext): void {
    const origin = originOf(ctx);
    if (origin === undefined) return;
    const { definition } = origin;
    if (!this.#rootsByDefinition.has(definition)) {
      this.#rootsByDefinition.set(definition, compileRootPlace(definition));
    }
    const root = this.#rootsByDefinition.get(definition);
    if (root === undefined || hasSeveralGdprPlugins(origin)) return;
    const field = orUndefined(() => markedValues(root, ctx.data).find(looksEncrypted));
    if (field === undefined || !this.#warnOnce.first(`handler ${ctx.urn}`)) return;
    void this.#warn(
      `The handler of '${ctx.urn}' received ciphertext in '${pathOf(field)}', because gdpr() ` +
        "has no schema that marks the field. Add the message's definition to 'schemas'",
    );
  }

  /**
   * Warns if a published field escapes its marks because it has an undeclared JSON type (_shape_),
   * such as a single object where the schema marks the items of an array.
   */
  warnIfShapeHidesMark(urn: string, field: MarkedValue, { graph }: Marks): void {
    const shape = jsonTypeOf(field);
    const checkedShapes = this.#checkedShapes.get(field.place) ?? new Set();
    if (shape === undefined || checkedShapes.has(`${shape} ${urn}`)) return;
    this.#checkedShapes.set(field.place, checkedShapes.add(`${shape} ${urn}`));
    if (!isUndeclaredShape(shape, field, graph) || !this.#warnOnce.first(`shape ${urn}`)) return;
    void this.#warn(
      `The field '${pathOf(field)}' of '${urn}' is published unencrypted, because its value ` +
        `has the type '${shape}' and the schema's encryption marks apply only to other types. ` +
        "If the schema converts the value (for example with z.preprocess), convert the value " +
        "yourself before you publish it",
    );
  }

  async #warn(text: string): Promise<void> {
    try {
      await this.#onWarning.call(undefined, text);
    } catch {
      // `onWarning` may throw to turn warnings into errors, but these must never fail a message.
    }
  }
}

/** Returns the definition and plugins behind a message, or `undefined` if it has no definition. */
function originOf(message: PublishContext | HandlerContext): PublishOrigin | undefined {
  return (message as { readonly "~origin"?: PublishOrigin })["~origin"];
}

/** With several `gdpr` plugins, another one may have the definition, so a warning may be wrong. */
function hasSeveralGdprPlugins({ plugins }: PublishOrigin): boolean {
  return plugins.filter((plugin) => IS_GDPR in plugin || plugin.name === "gdpr").length > 1;
}

/**
 * Returns the root place of a definition's schema, if it has marks and exports to JSON Schema.
 *
 * `Marks` follows references, so they are not inlined. For models that refer to each other,
 * inlining can block the worker for minutes.
 */
function compileRootPlace(definition: PublishOrigin["definition"]): PayloadPosition | undefined {
  return orUndefined(() =>
    new Marks(exportWithMarks(definition.schema).exported as JsonSchema).root
  );
}

/**
 * Returns true for base64 that is long enough for a nonce, a value and a tag, optionally after a
 * key id and a colon. Both letter cases must occur, which rules out a hex digest.
 */
function looksEncrypted(field: MarkedValue): boolean {
  const value = readField(field);
  if (typeof value !== "string") return false;
  const text = value.slice(value.lastIndexOf(":") + 1);
  return text.length % 4 === 0 && /^(?=.*[a-z])(?=.*[A-Z])[A-Za-z0-9+/]{38,}={0,2}$/.test(text);
}
