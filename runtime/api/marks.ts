/**
 * Refuses a marked message on a client that has no plugin to encrypt or decrypt it.
 *
 * A _mark_ is the schema keyword `x-gdpr-sensitive`. Three built-in plugins have a _role_ in
 * deciding what happens to marks: `gdpr` applies them, `schema` may know of more, and
 * `allowUnencrypted` waives them.
 *
 * Every client includes this file, so it only searches a schema for any mark. Locating the marked
 * fields needs much more code, which comes with the `gdpr` plugin.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import { BabelQueueError, DecryptError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import type { MessageDefinition, StandardSchema } from "./message.ts";
import { MARK_ROLE, type Plugin, type PublishChange, type PublishContext } from "./plugin.ts";
import type { TextEncryption } from "./text_encryption.ts";

/** The keyword that marks personal data. */
export const MARK = "x-gdpr-sensitive";

/** The names and indexes that lead from a payload's root to one of its values. */
export type FieldKeys = readonly (string | number)[];

/** A JSON Schema from the _registry_, which is the provider of the `schema` plugin. */
export type RegistrySchema = { readonly [keyword: string]: unknown };

/** What a plugin stores under `MARK_ROLE`. */
export interface MarkRole {
  /** The URNs of `allowUnencrypted`. */
  readonly allowedUrns?: ReadonlySet<string>;
  /** The schemas that had a mark when the `schema` plugin last read them, by URN. */
  readonly markedSchemas?: ReadonlyMap<string, RegistrySchema>;
  readonly encryption?: Encryption;
}

/**
 * What a client or a tool needs from a `gdpr` plugin.
 *
 * @internal Exported for the packages of this library.
 */
export interface Encryption extends TextEncryption {
  /** Returns false if the plugin certainly has no schema for the URN. It asks no provider. */
  mayKnow(urn: string): boolean;
  /** Returns true if a schema has a mark. It finds more marks than the client's own search. */
  isMarked(schema: StandardSchema): boolean;
  /** Returns false if the validator's output certainly has every field of `data`. */
  mayHideFields(data: unknown, output: unknown): boolean;
  /** Lists the fields of the JSON `data` that are neither declared nor in the output. */
  findHiddenFields(schema: StandardSchema, data: unknown, output: unknown): FieldKeys[];
  /** Throws if a publish would void a mark. A plugin that encrypts does this in its own hook. */
  checkPublish(urn: string, data: unknown, origin: MessageOrigin): Promise<void>;
  /** Throws if the registry marks a field of a delivery that no plugin has decrypted. */
  checkRegistryDelivery(urn: string, data: unknown, support: MarkSupport): Promise<void>;
  /** Lets a tool test whether a value in an unmarked field is a ciphertext. */
  readonly cipher: { decrypt(ciphertext: string): unknown };
  /** Lists the values that a publish must encrypt. Returns `undefined` if the URN has no marks. */
  listMarked(urn: string, data: JsonObject): Promise<FieldKeys[] | undefined>;
  /**
   * Returns the change that encrypts the marked fields, or `undefined` if the URN has no marks.
   *
   * @param exact The message's data with exact numbers, whose literals the ciphertexts keep.
   */
  encrypt(message: PublishContext, exact?: JsonObject): Promise<PublishChange | undefined>;
  /**
   * Returns a decrypted copy, in which each decrypted number is an exact number, and a function
   * that removes the decrypted values from an error. Returns `undefined` if the URN has no marks.
   */
  decrypt(
    urn: string,
    data: JsonObject,
  ): Promise<{ readonly exact: JsonObject; redact(error: unknown): unknown } | undefined>;
}

/**
 * What a tool adds to the context of a `gdpr` plugin's hook. The hook then calls this function
 * instead of doing its own work, and passes the result to `next`. A tool cannot use the role
 * directly, because a wrapper around the hook may select the key, such as a customer's.
 *
 * @internal Exported for the packages of this library.
 */
export interface ToolContext<Result> {
  readonly "~tool"?: (encryption: Encryption, message: PublishContext) => Promise<Result>;
}

/** What the `gdpr` plugin needs to know about a message, beyond its public context. */
export interface MessageOrigin {
  /**
   * The definition that the message is published or handled with. If only its URN was given, this
   * is the definition of one of the client's handlers, if any.
   */
  readonly definition?: MessageDefinition<unknown, unknown> | undefined;
  readonly plugins: readonly Plugin[];
  /** In a publish, the caller's fields that are neither declared nor in the validator's output. */
  readonly hiddenFields?: readonly FieldKeys[] | undefined;
}

/** What a client's active plugins do with the marks of one URN. */
export interface MarkSupport {
  /** True if the URN is listed in `allowUnencrypted`. */
  readonly isWaived: boolean;
  /** The URN's schemas that have a mark, from all `schema` plugins. */
  readonly registrySchemas: readonly RegistrySchema[];
  /** The `gdpr` plugins, outermost first. */
  readonly encryptions: readonly Encryption[];
}

/**
 * Combines the roles of a client's active plugins.
 *
 * @internal Exported for the packages of this library.
 */
export function markSupportOf(plugins: readonly Plugin[], urn: string): MarkSupport {
  const support = {
    isWaived: false,
    registrySchemas: [] as RegistrySchema[],
    encryptions: [] as Encryption[],
  };
  for (const plugin of plugins) {
    const role = (plugin as { readonly [MARK_ROLE]?: MarkRole })[MARK_ROLE];
    if (role === undefined || plugin.active?.() === false) continue;
    if (role.allowedUrns?.has(urn)) support.isWaived = true;
    const registrySchema = role.markedSchemas?.get(urn);
    if (registrySchema) support.registrySchemas.push(registrySchema);
    if (role.encryption) support.encryptions.push(role.encryption);
  }
  return support;
}

/** Returns a property to spread into a plugin, which gives it a role. */
export function markRole(role: MarkRole): object {
  return { [MARK_ROLE]: role };
}

/**
 * Throws if a message is marked, and no plugin knows its URN.
 *
 * @param transportName The transport that carries the message, or undefined if it is pushed or
 *   may be stored in a database, such as an outbox's or a companion's. Otherwise, data on
 *   `memory()` never leaves the process, so a unit test without `gdpr` needs no key.
 */
export function assertMarksHavePlugin(
  action: "publish" | "handle",
  urn: string,
  schema: StandardSchema | undefined,
  { isWaived, registrySchemas, encryptions }: MarkSupport,
  transportName: string | undefined,
): void {
  if (isWaived || encryptions.some((encryption) => encryption.mayKnow(urn))) return;
  const [encryption] = encryptions;
  if (encryption === undefined && transportName === "memory") return;
  const isMarked = encryption?.isMarked ?? exportHasMark;
  if (registrySchemas.length > 0 || (schema !== undefined && isMarked(schema))) {
    throw missingPluginError(action, urn, encryption !== undefined);
  }
}

/**
 * Refuses a delivery with a field that the registry marks, but that no plugin has decrypted. A
 * worker asks no provider at its start, so call this once the `schema` plugin has read the schema.
 * Returns `undefined` if there is nothing to check.
 *
 * @param transportName As for `assertMarksHavePlugin`.
 */
export function checkRegistryDelivery(
  urn: string,
  data: unknown,
  plugins: readonly Plugin[],
  transportName: string | undefined,
): Promise<void> | undefined {
  const support = markSupportOf(plugins, urn);
  if (support.isWaived || support.registrySchemas.length === 0) return undefined;
  const [encryption] = support.encryptions;
  if (encryption !== undefined) return encryption.checkRegistryDelivery(urn, data, support);
  if (transportName === "memory") return undefined;
  throw new DecryptError(missingPluginError("decrypt", urn, false).message);
}

/** Creates the error for a marked message whose URN no `gdpr` plugin knows. */
export function missingPluginError(action: string, urn: string, hasGdpr: boolean): Error {
  const problem = hasGdpr
    ? "gdpr() has no schema for this URN. Add it to 'schemas'"
    : "the client has no gdpr() plugin. Add the plugin";
  return new BabelQueueError(
    "invalid_option",
    `Cannot ${action} '${urn}': its schema marks fields for encryption, but ${problem}, or list ` +
      "the message in allowUnencrypted(). See " +
      "docs/guides/gdpr.md#turn-encryption-on-while-messages-are-queued",
  );
}

const searchResults: WeakMap<StandardSchema, boolean> = new WeakMap();

/** Asks zod, valibot and arktype, in this order, to skip what JSON Schema cannot express. */
const LENIENT_OPTIONS = {
  unrepresentable: "any",
  errorMode: "ignore",
  fallback: ({ base }: { readonly base: unknown }): unknown => base,
};

/** Searches the JSON Schemas of a validator's input and output, once for each validator. */
function exportHasMark(schema: StandardSchema): boolean {
  let hasMark = searchResults.get(schema);
  if (hasMark === undefined) {
    const { vendor, jsonSchema } = schema["~standard"] as {
      readonly vendor: string;
      readonly jsonSchema?: Record<"input" | "output", (options: object) => unknown>;
    };
    const search = (libraryOptions: object): boolean =>
      containsMark([
        orUndefined(() => jsonSchema?.input({ target: "draft-07", libraryOptions })),
        orUndefined(() => jsonSchema?.output({ target: "draft-07", libraryOptions })),
        showsMetadata(schema) && schema,
      ]);
    // zod copies a shared schema for each use, which can take exponential time. An export with
    // references is quick, but it also shows marks that every use has overridden.
    const mayHaveMark = vendor !== "zod" || search({ ...LENIENT_OPTIONS, reused: "ref" });
    hasMark = mayHaveMark && search(LENIENT_OPTIONS);
    searchResults.set(schema, hasMark);
  }
  return hasMark;
}

/**
 * Returns true if `containsMark` must search the validator itself: one from valibot, which may have
 * no converter, or one from `zod/mini`, which never has.
 */
export function showsMetadata(schema: StandardSchema): boolean {
  const standard = schema["~standard"];
  return standard.vendor === "valibot" || ("_zod" in schema && !("jsonSchema" in standard));
}

/** The internals of a zod schema, which keeps its metadata in a global registry. */
interface ZodInternals {
  readonly def?: { readonly type?: string };
  readonly innerType?: unknown;
}

type ZodGlobals = { readonly __zod_globalRegistry?: { get(schema: object): unknown } };

/** A recursive schema's getter may build a new schema on each call, so its search would not end. */
const MAX_GETTER_CALLS = 10_000;

/** Returns true if `root`, or any object inside it, has a mark. It searches outer levels first. */
export function containsMark(root: object): boolean {
  // The loop also visits the values that it adds.
  const values = new Set<unknown>([root]);
  let getterCalls = 0;
  const callGetter = (read: () => unknown): void => {
    // A getter can be user code, such as a default value that throws outside a request.
    if (++getterCalls <= MAX_GETTER_CALLS) values.add(orUndefined(read));
  };
  for (const value of values) {
    if (typeof value !== "object" || value === null) continue;
    const mark = (value as Record<string, unknown>)[MARK];
    if (mark === true || (typeof mark === "string" && mark !== "")) return true;
    const zod = (value as { readonly _zod?: ZodInternals })._zod;
    if (zod?.def) {
      values.add(zod.def).add((globalThis as ZodGlobals).__zod_globalRegistry?.get(value));
      if (zod.def.type === "lazy") callGetter(() => zod.innerType);
      continue;
    }
    for (const key of Object.keys(value)) {
      // Every valibot schema has `~standard`, which holds no mark and must not use up the calls.
      if (key === "~standard" && "kind" in value) continue;
      const read = (): unknown => (value as Record<string, unknown>)[key];
      if (Object.getOwnPropertyDescriptor(value, key)?.get) callGetter(read);
      else values.add(read());
    }
  }
  return false;
}
