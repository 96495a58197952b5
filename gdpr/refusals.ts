/**
 * Refuses a publish or a delivery in which a _mark_ (the keyword `x-gdpr-sensitive`) would be void.
 *
 * A field is _covered_ if one of the client's `gdpr` plugins marks it, or marks a field around it.
 * A plugin that only decrypts counts, because it is the first step of a rollout. A field that is
 * not covered is never encrypted instead, because running workers would mistake the ciphertext for
 * the value.
 *
 * @module
 */

import { BabelQueueError, DecryptError } from "../core/errors.ts";
import { isExportOf } from "../features/schema/standard.ts";
import {
  type Encryption,
  type FieldKeys,
  type MarkSupport,
  markSupportOf,
  type MessageOrigin,
  missingPluginError,
} from "../runtime/api/marks.ts";
import type { StandardSchema } from "../runtime/api/message.ts";
import { isMarked, marksOfValidator } from "./definition_marks.ts";
import { hasField, renamedKeysOf } from "./hidden_fields.ts";
import { formatKeys, keysOf, type MarkedValue, markedValues, pathOf } from "./marked_values.ts";
import type { Marks } from "./places.ts";
import { registryValues, schemasOtherThan } from "./registry_marks.ts";
import { hasUndeclaredShape, jsonTypeOf } from "./shapes.ts";

/** The role of a `gdpr` plugin, with the member that the client's other `gdpr` plugins use. */
export interface PluginEncryption extends Encryption {
  /** Returns the marks of a URN's schema, or `undefined` if the plugin has no such schema. */
  loadMarks(urn: string): Promise<Marks | undefined>;
  /** Like `loadMarks`, but reuses the result from the URN's latest delivery. */
  recallMarks(urn: string): Promise<Marks | undefined>;
}

export interface CheckedMessage {
  readonly urn: string;
  /** Missing if a tool calls the plugin without a client. */
  readonly origin: MessageOrigin | undefined;
  readonly plugin: PluginEncryption;
  /** The plugin's own marks for the URN. */
  readonly marks: Marks | undefined;
  /** Returns the payload. A publish decodes it on first use. */
  readData(): unknown;
}

const WAIVER = "or list the message in allowUnencrypted()";

const UNLISTED_MARKS = "its definition marks fields for encryption, but no schema of gdpr() " +
  `marks any. Put its marks in 'schemas', ${WAIVER}`;

/** Returns true if a message's definition, or its schema in the `schema` plugin, has a mark. */
export function hasMarkOutsidePlugins(
  urn: string,
  { definition, plugins }: MessageOrigin,
): boolean {
  return (definition !== undefined && isMarked(definition.schema)) ||
    markSupportOf(plugins, urn).registrySchemas.length > 0;
}

/**
 * Rejects if a publish would send personal data unencrypted. Returns `undefined` if there is nothing
 * to check, as for most publishes.
 *
 * @param escapedFields The fields whose type escapes the plugin's own marks.
 */
export function checkPublish(
  message: CheckedMessage,
  escapedFields: readonly MarkedValue[],
): Promise<void> | undefined {
  const { urn, origin, marks } = message;
  const validator = otherValidatorOf(message);
  const mayVoidMark = escapedFields.length > 0 || Boolean(origin?.hiddenFields?.length) ||
    (validator !== undefined && isMarked(validator)) ||
    schemasOtherThan(marks, markSupportOf(origin?.plugins ?? [], urn).registrySchemas).length > 0;
  return mayVoidMark ? refuseUncoveredFields(message, escapedFields) : undefined;
}

async function refuseUncoveredFields(
  message: CheckedMessage,
  escapedFields: readonly MarkedValue[],
): Promise<void> {
  const { urn, origin, plugin } = message;
  const { isWaived, registrySchemas, encryptions } = markSupportOf(origin?.plugins ?? [], urn);
  if (isWaived) return;
  const coverage = new Coverage(message, encryptions);
  // Each plugin checks its own marks. The first one to see the data also checks the rest.
  const isFirst = plugin === (encryptions.find(({ encrypts }) => encrypts) ?? encryptions[0]);
  const validator = isFirst ? otherValidatorOf(message) : undefined;
  const needsSchema = isFirst && message.marks === undefined &&
    (registrySchemas.length > 0 || (validator !== undefined && isMarked(validator)));
  if (needsSchema && !await coverage.isUrnKnown()) throw missingPluginError("publish", urn, true);
  if (validator && hasUnlocatedMark(validator) && !await coverage.hasAnyMark()) {
    throw new BabelQueueError("invalid_option", `Cannot publish '${urn}': ${UNLISTED_MARKS}`);
  }

  const suspects = [...escapedFields];
  const definitionMarks = validator && marksOfValidator(validator);
  if (definitionMarks?.root !== undefined) {
    const fields = markedValues(definitionMarks.root, message.readData(), false, (field) => {
      if (hasUndeclaredShape(field, definitionMarks.graph)) suspects.push(field);
    });
    const field = await coverage.findUncovered(fields, keysOf);
    if (field !== undefined) throw unlistedMarkError(urn, describeUnlistedMark(field));
  }

  const otherSchemas = isFirst ? schemasOtherThan(message.marks, registrySchemas) : [];
  if (otherSchemas.length > 0) {
    const fields = registryValues(otherSchemas, message.readData());
    const field = await coverage.findUncovered(fields, keysOf);
    if (field !== undefined) throw unlistedMarkError(urn, describeRegistryMark(field));
  }

  const escaped = suspects.length > 0 && await coverage.findUncovered(suspects, keysOf);
  if (escaped) {
    throw new BabelQueueError(
      "invalid_data",
      `Cannot publish '${urn}': '${pathOf(escaped)}' would be sent unencrypted, because its ` +
        `value has the type '${jsonTypeOf(escaped)}' and the schema's marks apply only to other ` +
        `types. Convert the value before you publish it, ${WAIVER}`,
    );
  }

  if (!isFirst || !origin?.hiddenFields?.length) return;
  const sentFields: FieldKeys[] = [];
  for (const keys of origin.hiddenFields) {
    const newKeys = renamedKeysOf(keys);
    if (newKeys !== undefined && !await coverage.hasAnyMark(newKeys)) continue;
    // An outer plugin may have removed a field.
    if (hasField(message.readData(), keys)) sentFields.push(keys);
  }
  const hidden = await coverage.findUncovered(sentFields, (keys) => keys);
  if (hidden !== undefined) {
    throw new BabelQueueError(
      "invalid_data",
      `Cannot publish '${urn}': '${formatKeys(hidden)}' would be sent unencrypted, although the ` +
        "schema does not declare it. Remove the field, declare it, or use a schema that " +
        "keeps unknown fields, such as z.looseObject()",
    );
  }
}

/**
 * Rejects if the handler's definition marks a field that no plugin has decrypted. Ciphertext cannot
 * be told from other text, so the value does not matter. Returns `undefined` if there is nothing to
 * check.
 */
export function checkDelivery(message: CheckedMessage): Promise<void> | undefined {
  const { urn, origin, plugin } = message;
  const validator = otherValidatorOf(message);
  if (validator === undefined || !isMarked(validator)) return undefined;
  const { isWaived, encryptions } = markSupportOf(origin!.plugins, urn);
  // Only the innermost plugin sees the fields inside everything that the others have decrypted.
  if (isWaived || plugin !== encryptions.at(-1)) return undefined;
  const coverage = new Coverage(message, encryptions);
  if (hasUnlocatedMark(validator)) {
    return coverage.hasAnyMark().then((hasAnyMark) => {
      if (!hasAnyMark) throw new DecryptError(`Cannot decrypt '${urn}': ${UNLISTED_MARKS}`);
    });
  }
  const fields = markedValues(marksOfValidator(validator)!.root, message.readData());
  return coverage.findUncovered(fields, keysOf).then((field) => {
    if (field === undefined) return;
    throw new DecryptError(`Cannot decrypt '${urn}': ${describeUnlistedMark(field)}`);
  });
}

/** Rejects if the `schema` plugin marks a field that no plugin has decrypted, whatever its value. */
export async function checkRegistryDelivery(
  urn: string,
  data: unknown,
  { registrySchemas, encryptions }: MarkSupport,
): Promise<void> {
  const pluginMarks: (Marks | undefined)[] = [];
  let schemas = registrySchemas;
  for (const plugin of encryptions as readonly PluginEncryption[]) {
    const marks = await plugin.recallMarks(urn);
    pluginMarks.push(marks);
    schemas = schemasOtherThan(marks, schemas);
  }
  const uncovered = registryValues(schemas, data).find((field) =>
    !pluginMarks.some((marks) => covers(marks, keysOf(field)))
  );
  if (uncovered === undefined) return;
  throw new DecryptError(`Cannot decrypt '${urn}': ${describeRegistryMark(uncovered)}`);
}

/** Returns true if a validator has a mark, but no export that says which field it is on. */
function hasUnlocatedMark(validator: StandardSchema): boolean {
  return marksOfValidator(validator) === undefined && isMarked(validator);
}

function describeUnlistedMark(field: MarkedValue): string {
  return `its definition marks '${pathOf(field)}' for encryption, but no schema of gdpr() does. ` +
    `Put this definition or its mark in 'schemas', ${WAIVER}`;
}

function describeRegistryMark(field: MarkedValue): string {
  return `its schema in schema() marks '${pathOf(field)}' for encryption, but no schema of ` +
    `gdpr() does. Put this mark in the 'schemas' of gdpr(), ${WAIVER}`;
}

function unlistedMarkError(urn: string, description: string): Error {
  return new BabelQueueError(
    "invalid_option",
    `Cannot publish '${urn}': ${description}. See docs/guides/gdpr.md#add-a-mark-later`,
  );
}

/** Returns the validator of the message's definition, unless the plugin's schema came from it. */
function otherValidatorOf({ origin, marks }: CheckedMessage): StandardSchema | undefined {
  const validator = origin?.definition?.schema;
  return validator && marks && isExportOf(marks.graph.root, validator) ? undefined : validator;
}

/** Finds out which fields are covered. It asks other plugins only if this one's marks fall short. */
class Coverage {
  readonly #message: CheckedMessage;
  readonly #encryptions: readonly Encryption[];
  #otherMarks: Promise<(Marks | undefined)[]> | undefined;

  constructor(message: CheckedMessage, encryptions: readonly Encryption[]) {
    this.#message = message;
    this.#encryptions = encryptions;
  }

  async isUrnKnown(): Promise<boolean> {
    return this.#message.marks !== undefined || (await this.#loadOtherMarks()).some(Boolean);
  }

  /** Returns true if any plugin marks a field of the message's URN, at or below `keys`. */
  async hasAnyMark(keys: FieldKeys = []): Promise<boolean> {
    const hasMark = (marks: Marks | undefined): boolean =>
      keys.reduce(
        (place, key) => typeof key === "number" ? place?.item(key) : place?.member(key),
        marks?.root,
      ) !== undefined;
    return hasMark(this.#message.marks) || (await this.#loadOtherMarks()).some(hasMark);
  }

  async findUncovered<Field>(
    fields: readonly Field[],
    getKeys: (field: Field) => FieldKeys,
  ): Promise<Field | undefined> {
    const remaining = fields.filter((field) => !covers(this.#message.marks, getKeys(field)));
    if (remaining.length === 0) return undefined;
    const otherMarks = await this.#loadOtherMarks();
    return remaining.find((field) => !otherMarks.some((marks) => covers(marks, getKeys(field))));
  }

  #loadOtherMarks(): Promise<(Marks | undefined)[]> {
    const { urn, plugin } = this.#message;
    const others = this.#encryptions.filter((other) => other !== plugin) as PluginEncryption[];
    return this.#otherMarks ??= Promise.all(others.map((other) => other.loadMarks(urn)));
  }
}

function covers(marks: Marks | undefined, keys: FieldKeys): boolean {
  let place = marks?.root;
  for (const key of keys) {
    place = typeof key === "number" ? place?.item(key) : place?.member(key);
    if (place?.marked) return true;
  }
  return false;
}
