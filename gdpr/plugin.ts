/**
 * The plugin that encrypts personal data on publish, and decrypts it before the handler.
 *
 * A _mark_ is the keyword `x-gdpr-sensitive` on a field of a JSON Schema. For each message, the
 * plugin looks up the schema of its URN (its type), and copies the payload. It then encrypts
 * (`encryptFields`) or decrypts (`decryptFields`) the marked fields of the copy in place, and passes the copy on.
 * A publish usually copies only an outline of the payload (`outgoing_data.ts`).
 *
 * `Marks` is the analysis of one schema. Its `graph` links the subschemas. Its `root` leads to the
 * marked fields, if there are any. Its `faults` are marks that cannot be applied, such as misspelt
 * ones. A _foreign_ mark works here, but not in the SDKs of other languages, and so gets a warning.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { catchRejection } from "../core/thrown.ts";
import { Once } from "../core/once.ts";
import { BabelQueueError, DependencyError } from "../core/errors.ts";
import { parseWithLiterals } from "../core/exact_numbers.ts";
import { DEFAULT_LIMITS } from "../core/limits.ts";
import { type HandlerContext, MessageContext } from "../runtime/api/context.ts";
import { markRole, type MessageOrigin, type ToolContext } from "../runtime/api/marks.ts";
import type { MessageDefinition } from "../runtime/api/message.ts";
import { markBuiltInMiddleware, type Plugin, type PublishChange } from "../runtime/api/plugin.ts";
import { repeatCheck } from "../runtime/api/repeated_plugins.ts";
import { isObject } from "../features/schema/json_schema.ts";
import {
  type ForeignMark,
  foreignMarks,
  ROOT_MARK_ADVICE,
  type UnfollowedMark,
} from "../features/schema/mark_faults.ts";
import { toDependencyError } from "../runtime/delivery/outage.ts";
import { builtInUrns, fetchSchema, type SchemaProvider } from "../features/schema/provider.ts";
import { toProvider } from "../features/schema/standard.ts";
import { REFERENCE_KEYWORDS } from "../features/schema/subschemas.ts";
import { callable, checkOptions, flag } from "../internal/util/option_checks.ts";
import { type Cipher, isBuiltInCipher } from "./cipher.ts";
import { CallSlots } from "./call_slots.ts";
import { PublishTurns } from "./publish_turns.ts";
import { redact } from "./redact.ts";
import { deepCopy } from "./copy.ts";
import { isMarked } from "./definition_marks.ts";
import { createErrorCleaner } from "./delivery_errors.ts";
import { findHiddenFields, mayHideFields } from "./hidden_fields.ts";
import { OutageAwareCipher } from "./key_service.ts";
import { listMarkedKeys } from "./marked_keys.ts";
import {
  keysOf,
  type MarkedSchema,
  type MarkedValue,
  markedValues,
  pathOf,
  refuseFaults,
  writeField,
} from "./marked_values.ts";
import { checkOutput } from "./moved_ciphertext.ts";
import { outgoingDataOf } from "./outgoing_data.ts";
import { Marks } from "./places.ts";
import {
  acceptClearCheck,
  decryptFields,
  type DecryptionResult,
  type UnprotectOptions,
} from "./protect.ts";
import {
  checkDelivery,
  checkPublish,
  checkRegistryDelivery,
  hasMarkOutsidePlugins,
  type PluginEncryption,
} from "./refusals.ts";
import { type GdprSetup, watchRepeat } from "./repeated.ts";
import { hasUndeclaredShape } from "./shapes.ts";

/** Maximum number of warnings about other SDKs for one URN. Related models can have thousands. */
const MAX_FOREIGN_MARK_WARNINGS = 50;

/** Options for {@linkcode gdpr}. `acceptClear` lets marked fields arrive unencrypted. */
export interface GdprOptions<Schemas = SchemaProvider>
  extends Pick<UnprotectOptions, "acceptClear"> {
  /** A schema provider, or a list of definitions. A URN's schema marks the fields to encrypt. */
  readonly schemas: Schemas;
  /** Encrypts and decrypts the marked fields: an `AesGcmCipher`, a `keyRing`, or your own. */
  readonly cipher: Cipher;
  /**
   * If false, the plugin only decrypts, and publishes unencrypted. Use this as the first step of a
   * rollout, until every worker can decrypt.
   *
   * @default {true}
   */
  readonly encrypt?: boolean;
  /**
   * Warns of marks that encrypt nothing, or whose fields other SDKs leave unencrypted or cannot
   * decrypt. A URN is checked when a message first uses it.
   *
   * @default {console.warn}
   */
  readonly onWarning?: (message: string) => void;
}

/**
 * Creates a plugin that encrypts the fields that a URN's schema marks with `x-gdpr-sensitive`. On
 * publish, it encrypts them after every schema has validated them. On delivery, it decrypts them
 * before validation and the handler.
 *
 * A retry or a dead letter carries the original bytes, so the fields stay encrypted. A message that
 * cannot be decrypted is retried or dead-lettered like any failure. Decrypted values are removed
 * from the errors of handlers and schemas. A message also fails if its schema moves the ciphertext
 * of an unmarked field into a marked one, unless `allowUnencrypted` lists it.
 *
 * A publish is rejected if a mark cannot be applied, if its definition or the `schema` plugin marks
 * a field that `schemas` does not, or if it would send a field that the definition neither declares
 * nor passes on to handlers. `allowUnencrypted` waives the last two.
 *
 * `allowUnencrypted` does not stop this plugin from encrypting the fields that `schemas` marks. To
 * wrap the plugin, spread it, as in `{ ...plugin, publish }`, or the client does not recognize it.
 *
 * On `memory()` without this plugin, the client checks a message only if it is pushed, or if it can
 * reach an outbox store or a companion other than the built-in ones in memory.
 *
 * Register it last: the other plugins then see ciphertext in `handle`, and plaintext in `publish`.
 *
 * If one alternative of a schema marks a field, the field is encrypted in every alternative, even
 * when it is `null`. Unlike other SDKs, the plugin also finds marks under `$ref`, `allOf`, `anyOf`,
 * `oneOf` and `if`/`then`/`else`, and in records, `patternProperties`, tuples and nested arrays. It
 * never fetches a reference.
 *
 * The client's `limits` also apply to the decrypted values. Decryption doubles a message's memory
 * use, so halve `limits.maxValues` if your heap is 256 MB.
 *
 * @param options The schemas, the cipher and other settings.
 * @returns The plugin.
 * @throws {BabelQueueError} `invalid_option` if `schemas` or `cipher` is missing. For a list of
 *   definitions, it also throws the errors of `definitionProvider`.
 *
 * @example Encrypt personal data
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
 * import { mapProvider } from "@bq/core/schema";
 * import assert from "node:assert/strict";
 *
 * const schemas = mapProvider({
 *   "urn:babel:users:created": { properties: { email: { "x-gdpr-sensitive": "contact" } } },
 * });
 * const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));
 * const bq = new BabelQueue(memory());
 * bq.use(gdpr({ schemas, cipher }));
 *
 * const seen: unknown[] = [];
 * bq.handle("urn:babel:users:created", (user, ctx) => {
 *   seen.push(user, ctx.envelope.data.email !== "ada@example.com");
 * });
 * await bq.publish("urn:babel:users:created", { id: 7, email: "ada@example.com" });
 * await bq.consume();
 * await bq.close();
 * assert.deepEqual(seen, [{ id: 7, email: "ada@example.com" }, true]);
 * ```
 */
// Encryption follows validation, decryption precedes it, and a `DecryptError` names the field's
// path but never its value. Contract: C264, C269.
export function gdpr(
  options: GdprOptions<SchemaProvider | readonly MessageDefinition<unknown, unknown>[]>,
): Plugin {
  const schemaProvider = toProvider(options?.schemas, true);
  const cipher = options?.cipher;
  if (typeof schemaProvider?.schemaFor !== "function" || typeof cipher?.encrypt !== "function") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot create the gdpr plugin: 'schemas' must be a provider with schemaFor() or a list of " +
        "definitions, and 'cipher' must have encrypt() and decrypt()",
    );
  }
  const { acceptClear, encrypt = true, onWarning = console.warn } = checkOptions(options, {
    // These two options were checked above.
    schemas: () => {},
    cipher: () => {},
    acceptClear: acceptClearCheck,
    encrypt: flag,
    onWarning: callable,
  });
  // A cipher may call a remote key service. After an error, this wrapper tests the cipher with a
  // known good value, to tell an outage from a bad message. A message's fields share that test.
  const outageAwareCipher = new OutageAwareCipher(cipher);
  const marksBySchema = new WeakMap<MarkedSchema, Marks>();
  // Saves a second call to the provider when a delivery is compared with the `schema` plugin's marks.
  const deliveryMarksByUrn = new Map<string, Marks | undefined>();
  const warnOnce = new Once();
  const warn = (message: string): void => catchRejection("gdpr onWarning", onWarning(message));
  const listedUrns = builtInUrns(schemaProvider);
  const knownUrns = listedUrns && new Set(listedUrns);

  /** Returns the marks of a URN's schema, if there is one, and warns once about their problems. */
  const loadMarks = async (urn: string): Promise<Marks | undefined> => {
    const schema = await fetchSchema(schemaProvider, urn);
    if (schema === undefined) return undefined;
    if (!marksBySchema.has(schema)) marksBySchema.set(schema, new Marks(schema));
    const marks = marksBySchema.get(schema)!;
    if ((marks.root || marks.faults.length > 0) && warnOnce.first(`schema ${urn}`)) {
      for (const { text } of marks.faults) warn(`In the schema of '${urn}', ${text}`);
      for (const mark of foreignMarks(marks.graph).slice(0, MAX_FOREIGN_MARK_WARNINGS)) {
        warn(foreignMarkWarning(urn, mark));
      }
    }
    return marks;
  };

  /** Reports marked fields that arrived unencrypted. */
  const reportClearFields = (
    ctx: MessageContext,
    { clear }: DecryptionResult,
  ): void => {
    const { queue, urn, messageId, attempt } = ctx;
    const subject = { queue, urn, messageId, attempt };
    if (clear.length > 0) {
      const level = warnOnce.first(`clear ${urn}`) ? "warn" : "info";
      ctx.emit({
        level,
        type: "clearAccepted",
        count: clear.length,
        path: pathOf(clear[0]!),
        ...subject,
      });
    }
  };

  const loadMarksToDecrypt = async (urn: string): Promise<Marks | undefined> => {
    const marks = await loadMarks(urn);
    deliveryMarksByUrn.set(urn, marks);
    // Our schema may misspell a mark that is correct in the producer's copy. The handler would then
    // get ciphertext. The message is not at fault, and a `DependencyError` costs it no attempt.
    const misspeltMark = marks?.faults.find(({ kind }) => kind === "misspelt");
    if (misspeltMark === undefined) return marks;
    throw new DependencyError(`Cannot decrypt '${urn}': in its schema, ${misspeltMark.text}`);
  };

  const decryptAndHandle = async (
    ctx: HandlerContext & ToolContext<unknown>,
    next: (data?: unknown) => Promise<void>,
  ): Promise<void> => {
    if (ctx["~tool"]) return await next(await ctx["~tool"](plugin, ctx as never));
    const marks = await loadMarksToDecrypt(ctx.urn);
    const checkDecrypted = (data: unknown): Promise<void> | undefined =>
      checkDelivery({ urn: ctx.urn, origin: originOf(ctx), plugin, marks, readData: () => data });
    if (marks?.root === undefined || !isObject(ctx.data)) {
      const pendingCheck = checkDecrypted(ctx.data);
      if (pendingCheck) await pendingCheck;
      return await next();
    }
    // A plugin that wraps this one may pass a context of its own.
    const workerCtx = ctx instanceof MessageContext ? ctx : undefined;
    // Decrypt a copy, so that `ctx.envelope.data` stays encrypted.
    const data = deepCopy(ctx.data);
    const limits = workerCtx?.limits ?? DEFAULT_LIMITS;
    const decryption = await decryptFields(data, marks, outageAwareCipher.forMessage(), limits, {
      acceptClear,
      bigint: workerCtx?.bigint,
    });
    if (decryption.values.length > 0) {
      if (workerCtx !== undefined) reportClearFields(workerCtx, decryption);
      const hasDecrypted = decryption.values.length > decryption.clear.length;
      // The keys for concurrency, rate limits and idempotency were computed from the encrypted
      // payload. This throws if the plaintext gives other keys.
      if (hasDecrypted) workerCtx?.checkKeys(data, () => decryptedFieldsOf(marks, decryption));
      // Keep the decrypted values out of later errors, and have a job's result encrypted. A
      // wrapper's context may have `cleanErrors` too, so this does not use `workerCtx`.
      const encryption = encrypt || hasDecrypted ? plugin : undefined;
      (ctx as Partial<Pick<MessageContext, "cleanErrors">>).cleanErrors?.(
        Object.assign(createErrorCleaner(marks, decryption), { encryption }),
      );
    }
    const pendingCheck = checkDecrypted(data);
    if (pendingCheck) await pendingCheck;
    const origin = originOf(ctx);
    if (origin?.definition !== undefined) {
      const delivery = {
        urn: ctx.urn,
        plugins: origin.plugins,
        root: marks.root,
        received: ctx.data,
        decryption,
        cipher: outageAwareCipher,
      };
      (ctx as Partial<MessageContext>)["~addOutputCheck"]?.((output) =>
        checkOutput(delivery, output)
      );
    }
    const runState = workerCtx?.["~run"] as { call?: object; plaintext?: object } | undefined;
    if (runState?.call === undefined) return await next(data);
    // `runState.call` is set for a batch handler, which may modify its data and then throw. The
    // worker then reruns the message alone, so keep an unmodified copy of the plaintext for that.
    runState.plaintext = data;
    await next(deepCopy(data));
  };

  const encryptPayload: PluginEncryption["encrypt"] = async (message, exact) => {
    const { urn } = message;
    const marks = await loadMarks(urn);
    if (marks !== undefined) refuseFaults(marks.faults, `publish '${urn}'`);
    const outgoing = marks?.root && outgoingDataOf(message, marks.root, exact);
    const escapedFields: MarkedValue[] = [];
    const fields = markedValues(marks?.root, outgoing?.data, false, (field) => {
      if (hasUndeclaredShape(field, marks!.graph)) escapedFields.push(field);
    });
    const readData = (): unknown => message.data;
    const origin = originOf(message);
    const pendingCheck = checkPublish({ urn, origin, plugin, marks, readData }, escapedFields);
    if (pendingCheck) await pendingCheck;
    return outgoing && await outgoing.encrypt(fields, outageAwareCipher.forMessage());
  };

  const turns = new PublishTurns();
  const publish: NonNullable<Plugin["publish"]> = async (message, next) => {
    const tool = (message as ToolContext<PublishChange | undefined>)["~tool"];
    if (tool) return await next(await tool(plugin, message));
    const turn = turns.take(message);
    const slots = CallSlots.of(message.signal);
    let sending: Promise<string>;
    try {
      const pendingSlot = slots.take();
      if (pendingSlot) await pendingSlot;
      let change: PublishChange | undefined;
      try {
        // The caller already has its error, so the backlog must not go on calling the cipher.
        if (pendingSlot && message.signal.aborted) {
          const text = `Cannot publish '${message.urn}': the call timed out or was cancelled`;
          throw new BabelQueueError("publish_failed", text);
        }
        change = await encryptPayload(message);
      } finally {
        slots.release();
      }
      if (turn?.earlierTurns) await turn.earlierTurns;
      sending = change === undefined ? next() : next(change);
    } finally {
      // The order is now fixed, so the next publish need not wait for the broker's confirmation.
      turn?.end();
    }
    return await sending;
  };

  const plugin: PluginEncryption = {
    encrypts: encrypt,
    hasBuiltInCipher: isBuiltInCipher(cipher),
    mayKnow: (urn) => knownUrns?.has(urn) ?? true,
    isMarked,
    mayHideFields,
    findHiddenFields,
    loadMarks,
    recallMarks: (urn) =>
      deliveryMarksByUrn.has(urn) ? Promise.resolve(deliveryMarksByUrn.get(urn)) : loadMarks(urn),
    checkRegistryDelivery,
    checkPublish: async (urn, data, origin) => {
      // An unmarked publish must not depend on the provider of a plugin that only decrypts.
      if (!hasMarkOutsidePlugins(urn, origin)) return;
      const marks = await loadMarks(urn);
      await checkPublish({ urn, origin, plugin, marks, readData: () => data }, []);
    },
    cipher,
    listMarked: async (urn, data) => {
      const marks = await loadMarks(urn);
      const keys = encrypt && marks ? listMarkedKeys(urn, data, marks) : [];
      return marks?.root && keys;
    },
    encrypt: encryptPayload,
    encryptText: (text, nowMs) =>
      outageAwareCipher.encryptOutput(new TextEncoder().encode(text), nowMs),
    decryptText: async (ciphertext, isForHandler) => {
      const plaintext = isForHandler
        ? await outageAwareCipher.forMessage().decrypt(ciphertext)
        : await outageAwareCipher.decryptForReader(ciphertext);
      return new TextDecoder().decode(plaintext);
    },
    // No schema declares an output's names, so only one that looks like a field's name is public.
    redactOutputs: (error, outputs) => redact(error, outputs, (name) => /^[a-z_]\w*$/.test(name)),
    decrypt: async (urn, data) => {
      const marks = await loadMarksToDecrypt(urn);
      if (marks?.root === undefined) return undefined;
      const exact = deepCopy(data);
      const decryption = await decryptFields(
        exact,
        marks,
        outageAwareCipher.forMessage(),
        DEFAULT_LIMITS,
        { acceptClear },
      );
      for (const [field, json] of decryption.decryptedJson) {
        writeField(field, parseWithLiterals(json));
      }
      return { exact, redact: createErrorCleaner(marks, decryption) };
    },
  };

  const setup: GdprSetup = {
    cipher,
    encrypt,
    findMarkedValues: async (urn, data) => markedValues((await loadMarks(urn))?.root, data),
  };

  return {
    name: "gdpr",
    ...markRole({ encryption: plugin }),
    // If a client gets this plugin twice, `watchRepeat` compares the two setups, and refuses to
    // encrypt a field twice with the same key.
    ...repeatCheck({ factory: "gdpr", setup, watch: watchRepeat, refuses: true }),
    ...(encrypt && { publish }),
    // `markBuiltInMiddleware` tells the worker that this is the library's code, and not the user's.
    handle: markBuiltInMiddleware((ctx, next) =>
      decryptAndHandle(ctx, next).catch((error) => {
        // Turn an outage of the key service or the schema provider into a `DependencyError`.
        throw toDependencyError(error);
      })
    ),
  };
}

/** Lists the paths of the decrypted fields. Only declared names count, so there are few paths. */
function decryptedFieldsOf({ graph }: Marks, { values, clear }: DecryptionResult): string[] {
  const clearFields = new Set(clear);
  return values.filter((field) => !clearFields.has(field)).map((field) => {
    const names = keysOf(field).filter((key) => typeof key === "string" && graph.declares(key));
    // A recursive schema repeats its names to any depth.
    return [...new Set(names)].join(".");
  });
}

function originOf(message: object): MessageOrigin | undefined {
  return (message as { readonly "~origin"?: MessageOrigin })["~origin"];
}

/** Explains why other SDKs mishandle a mark, and how to fix it. Contract: C257, C267, C268. */
function foreignMarkWarning(urn: string, mark: ForeignMark): string {
  const { path } = mark;
  switch (mark.kind) {
    case "unfollowed":
      return `The schema of '${urn}' marks '${path}' as sensitive, but the mark is nested ` +
        `under '${mark.keyword}', where other SDKs do not look for marks. Those SDKs will ` +
        `neither encrypt nor decrypt '${path}'. ` +
        adviceFor(mark);
    case "clear":
      return `The schema of '${urn}' marks '${path}' as sensitive. This library encrypts the ` +
        "field, but other SDKs leave it unencrypted, because they support neither nested lists " +
        "nor field names that contain '.' or '[]'. For a nested list, mark the outer list. For " +
        "such a name, rename the field, or mark an outer field that contains it";
    case "below":
      return `The schema of '${urn}' marks '${path}' as sensitive inside another sensitive ` +
        "field, and other SDKs cannot decrypt such nested fields. Remove one of the two marks";
  }
}

/** Explains how to move a mark so that other SDKs find it through `properties` and `items`. */
function adviceFor({ keyword, atRoot }: UnfollowedMark): string {
  if (atRoot) return `To share the message with other SDKs, ${ROOT_MARK_ADVICE}`;
  const moveAdvice = `move the mark up to the outer field that contains '${keyword}'`;
  return REFERENCE_KEYWORDS.includes(keyword)
    ? "To make the mark visible to them, inline the referenced schema (such as a nested " +
      `pydantic model), or ${moveAdvice}`
    : `To make the mark visible to them, ${moveAdvice}`;
}
