/**
 * Warns of marks that never reach the plugin, or that miss their data. Their fields stay unencrypted, because
 * the workers that are running would take a ciphertext for the value.
 *
 * @module
 */

import { Once } from "../core/once.ts";
import { orUndefined } from "../core/thrown.ts";
import type { JsonSchema } from "../features/schema/json_schema.ts";
import { isMarked } from "../features/schema/library_export.ts";
import { definitionProvider, lostMarksOf } from "../features/schema/standard.ts";
import type { StandardSchema } from "../runtime/api/message.ts";
import type { PublishContext, PublishOrigin } from "../runtime/api/plugin.ts";
import { originOf } from "../runtime/api/other_releases.ts";
import type { HandlerContext } from "../runtime/api/context.ts";
import { type MarkedValue, markedValues, pathOf, valueOf } from "./marks.ts";
import { Marks, type Place } from "./places.ts";
import { isUndeclared, shapeOf } from "./shapes.ts";

/** Tells a `gdpr` plugin under any name. Registered, because it can come from another copy of this library. */
export const IS_GDPR: unique symbol = /* @__PURE__ */ Symbol.for("@bq/core/gdpr");

const ROLL_OUT: string =
  "Workers must be able to decrypt a field before it is encrypted, so follow " +
  "docs/guides/gdpr.md#turn-encryption-on-while-messages-are-queued";

/** Gives the warnings of one plugin, once for each URN. */
export class UnusedMarks {
  readonly #onWarning: (message: string) => void;
  readonly #warned: Once = new Once();
  readonly #isMarked: WeakMap<StandardSchema, boolean> = new WeakMap();
  readonly #roots: WeakMap<object, Place | undefined> = new WeakMap();
  readonly #checkedShapes: WeakMap<Place, Set<string>> = new WeakMap();

  constructor(onWarning: (message: string) => void) {
    this.#onWarning = onWarning;
  }

  /** Warns if the library of a definition has dropped marks from this schema. */
  warnIfExportLostMarks(urn: string, schema: JsonSchema): void {
    const loss = lostMarksOf(schema);
    if (loss === undefined || !this.#warned.first(urn)) return;
    void this.#warn(`In the schema of '${urn}', ${loss}. ${ROLL_OUT}`);
  }

  /** Warns if a message for which the plugin has no schema comes from a marked definition. */
  warnIfDefinitionHasMarks(message: PublishContext): void {
    const { urn } = message;
    const origin = originOf<PublishOrigin>(message);
    if (origin === undefined) return;
    const { schema } = origin.definition;
    if (!this.#isMarked.has(schema)) this.#isMarked.set(schema, isMarked(schema));
    if (!this.#isMarked.get(schema)) return;
    if (hasSeveralGdpr(origin) || !this.#warned.first(urn)) return;
    void this.#warn(
      `The marked fields of '${urn}' are published unencrypted, because gdpr() has no schema for it. ` +
        `Add its definition to 'schemas'. ${ROLL_OUT}`,
    );
  }

  /** Warns if a field that only the handler's own definition marks arrives encrypted. */
  warnIfHandlerGetsCiphertext(ctx: HandlerContext): void {
    const origin = originOf<PublishOrigin>(ctx);
    if (origin === undefined) return;
    const { definition } = origin;
    if (!this.#roots.has(definition)) this.#roots.set(definition, rootOf(definition));
    const root = this.#roots.get(definition);
    if (root === undefined || hasSeveralGdpr(origin)) return;
    const encrypted = orUndefined(() => markedValues(root, ctx.data).find(looksEncrypted));
    if (encrypted === undefined || !this.#warned.first(`handler ${ctx.urn}`)) return;
    void this.#warn(
      `The handler of '${ctx.urn}' gets ciphertext in '${pathOf(encrypted)}', because gdpr() ` +
        "knows no marks for it. Add its definition to 'schemas'",
    );
  }

  /** Warns if a published field has another type than the one whose contents the schema marks. */
  warnIfShapeHidesMark(urn: string, member: MarkedValue, { graph }: Marks): void {
    const shape = shapeOf(member);
    const checked = this.#checkedShapes.get(member.place) ?? new Set();
    if (shape === undefined || checked.has(`${shape} ${urn}`)) return;
    this.#checkedShapes.set(member.place, checked.add(`${shape} ${urn}`));
    if (!isUndeclared(shape, member, graph) || !this.#warned.first(`shape ${urn}`)) return;
    void this.#warn(
      `The field '${
        pathOf(member)
      }' of '${urn}' is published unencrypted, because its marks do not ` +
        `apply to the type '${shape}'. If the schema converts it, as z.preprocess does, ` +
        "publish the converted value",
    );
  }

  async #warn(text: string): Promise<void> {
    try {
      await this.#onWarning.call(undefined, text);
    } catch {
      // These warnings must not fail a message, even where `onWarning` turns the others into errors.
    }
  }
}

/** Another plugin of the client may list the definition. */
function hasSeveralGdpr({ plugins }: PublishOrigin): boolean {
  return plugins.filter((one) => IS_GDPR in one || one.name === "gdpr").length > 1;
}

/** Returns the place of a definition's payload, if it has marks and can be exported. */
function rootOf(definition: PublishOrigin["definition"]): Place | undefined {
  return orUndefined(() =>
    new Marks(definitionProvider([definition]).schemaFor(definition.urn) as JsonSchema).root
  );
}

/** Base64 of a nonce, a value and a tag, perhaps behind the id of a key. A digest in hex has one case. */
function looksEncrypted(member: MarkedValue): boolean {
  const value = valueOf(member);
  if (typeof value !== "string") return false;
  const text = value.slice(value.lastIndexOf(":") + 1);
  return text.length % 4 === 0 && /^(?=.*[a-z])(?=.*[A-Z])[A-Za-z0-9+/]{38,}={0,2}$/.test(text);
}
