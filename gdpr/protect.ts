/**
 * Encrypts and decrypts, in place, the payload fields that a schema marks with `x-gdpr-sensitive`.
 *
 * `protect` and `unprotect` are the public functions. They analyze the schema and then call `encryptFields`
 * and `decryptFields`, which the `gdpr` plugin calls directly with a cached analysis. _Clear_ means
 * unencrypted.
 *
 * @module
 */

import { MAX_NESTING } from "../core/contract.ts";
import { BabelQueueError, DecryptError, MalformedCiphertextError } from "../core/errors.ts";
import { toJson } from "../core/json.ts";
import { type BodyLimits, countValuesAndDepth, DEFAULT_LIMITS } from "../core/limits.ts";
import { holdsLongInteger, mayHoldLongInteger, parseExactly } from "../core/numbers.ts";
import { codeOf, orUndefined } from "../core/thrown.ts";
import { isInstruction } from "../runtime/delivery/outage.ts";
import { parseSchema } from "../features/schema/provider.ts";
import { checkOptions, flag, type OptionCheck } from "../internal/util/option_checks.ts";
import type { Cipher } from "./cipher.ts";
import {
  checkNesting,
  keysOf,
  type MarkedSchema,
  type MarkedValue,
  markedValues,
  pathOf,
  readField,
  refuseFaults,
  writeField,
} from "./marked_values.ts";
import { Marks } from "./places.ts";

/** Options for {@linkcode unprotect}. */
export interface UnprotectOptions {
  /**
   * Accepts an unencrypted string in a marked field, for use while unencrypted messages are still
   * queued. A string that looks like ciphertext from another key is still rejected. To accept such
   * a string, pass a function that returns true when it is in fact plaintext.
   *
   * @default {true only at the marks that other SDKs do not follow, such as those behind `$ref`}
   */
  readonly acceptClear?: boolean | ((text: string) => boolean);
  /**
   * If true, every integer beyond 2^53 becomes a `bigint`. If false, such integers are rounded.
   *
   * @default {a `bigint` only where a number would change the digits}
   */
  readonly bigint?: boolean;
}

export const acceptClearCheck: OptionCheck = (name, value) => {
  if (typeof value !== "function") flag(name, value);
};

/**
 * Maximum number of concurrent cipher calls for one payload. Each call uses memory until it
 * finishes, and a key service has a quota.
 */
const MAX_CONCURRENT_CALLS = 64;

/** Any authenticated ciphertext has a 16-byte tag, which takes this many characters in base64. */
const ENCODED_TAG_LENGTH = 22;
const ENCODED_TAG = /* @__PURE__ */ new RegExp(`[\\w+/-]{${ENCODED_TAG_LENGTH}}`);

const encoder = /* @__PURE__ */ new TextEncoder();
const decoder = /* @__PURE__ */ new TextDecoder("utf-8", { fatal: true });

/**
 * Encrypts the marked fields of `data`, in place. A value of any type is replaced by the ciphertext
 * of its JSON text. If any field fails, no field is changed. Call it only once, because a second
 * call encrypts the ciphertexts again. `data` must be plain data, at most 1,000 levels deep. For an
 * ORM model, pass the result of its `toJSON`.
 *
 * @param data The payload.
 * @param schema The JSON Schema of the message's URN. Without a schema, nothing is encrypted.
 * @param cipher Encrypts each value. Without a cipher, nothing is encrypted.
 * @throws {BabelQueueError} `invalid_option` for a mark that cannot be applied, or a cipher that
 *   returns no string; `invalid_data` for a value that JSON cannot carry, or that nests deeper than
 *   an envelope may.
 *
 * @example Encrypt and decrypt
 * ```ts
 * import { AesGcmCipher, protect, unprotect } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * const cipher = new AesGcmCipher(new Uint8Array(32));
 * const schema = { properties: { email: { "x-gdpr-sensitive": true } } };
 * const data = { order_id: 1042, email: "ada@example.com" };
 * await protect(data, schema, cipher);
 * assert.notEqual(data.email, "ada@example.com");
 * await unprotect(data, schema, cipher);
 * assert.deepEqual(data, { order_id: 1042, email: "ada@example.com" });
 * ```
 */
// Works in place, skips absent fields, and is not idempotent. Contract: C259–C261, C271.
export async function protect(
  data: unknown,
  schema: MarkedSchema | null | undefined,
  cipher: Cipher | null | undefined,
): Promise<void> {
  if (!schema || !cipher) return;
  const marks = new Marks(parseSchema(schema, "a payload"));
  refuseFaults(marks.faults, "encrypt a payload");
  checkNesting(data);
  await encryptFields(markedValues(marks.root, data), cipher);
}

/**
 * Replaces the values of `fields` with their ciphertexts. If one fails, none is changed.
 *
 * @param plaintextOf Returns a field's JSON text, as UTF-8.
 */
export function encryptFields(
  fields: readonly MarkedValue[],
  cipher: Cipher,
  plaintextOf: (field: MarkedValue) => Uint8Array<ArrayBuffer> = (field) =>
    encoder.encode(serializeField(field)),
): Promise<void> {
  return replaceAll(fields, (field) => encryptField(field, plaintextOf(field), cipher));
}

async function encryptField(
  field: MarkedValue,
  plaintext: Uint8Array<ArrayBuffer>,
  cipher: Cipher,
): Promise<string> {
  const ciphertext: unknown = await cipher.encrypt(plaintext);
  if (typeof ciphertext === "string") return ciphertext;
  const message = `Cannot encrypt '${pathOf(field)}': the cipher did not return a string`;
  throw new BabelQueueError("invalid_option", message);
}

/**
 * Decrypts the marked fields of `data`, in place. A value that is not a string is left unchanged.
 * If any field fails, no field is changed. Call it only once.
 *
 * @param data The payload.
 * @param schema The JSON Schema of the message's URN. Without a schema, nothing is decrypted.
 * @param cipher Decrypts each value. Without a cipher, nothing is decrypted.
 * @param options How to handle unencrypted values and large integers.
 * @throws {DecryptError} if a field cannot be decrypted. It names the path, but never the value.
 */
// Only strings are decrypted, and `acceptClear` allows clear ones. Contract: C262, C265.
export async function unprotect(
  data: unknown,
  schema: MarkedSchema | null | undefined,
  cipher: Cipher | null | undefined,
  options: UnprotectOptions = {},
): Promise<void> {
  const checkedOptions = checkOptions(options, { acceptClear: acceptClearCheck, bigint: flag });
  if (!schema || !cipher) return;
  // Match `protect`, which accepts any number of values and does not count the envelope as a level.
  const limits = { ...DEFAULT_LIMITS, maxValues: Infinity, maxNesting: MAX_NESTING + 1 };
  await decryptFields(
    data,
    new Marks(parseSchema(schema, "a payload")),
    cipher,
    limits,
    checkedOptions,
  );
}

export interface DecryptionResult {
  /** The marked values, now unencrypted. A value inside another marked value is not listed. */
  readonly values: readonly MarkedValue[];
  /** The subset of `values` that arrived unencrypted. */
  readonly clear: readonly MarkedValue[];
  readonly decryptedJson: ReadonlyMap<MarkedValue, string>;
  /** Returns the plaintext values for redaction, even if a handler has since changed its data. */
  readonly getPlaintexts: () => unknown[];
}

/** Decrypts the marked fields of `data`, in place. `limits` apply to all plaintexts together. */
export async function decryptFields(
  data: unknown,
  marks: Marks,
  cipher: Cipher,
  limits: Required<BodyLimits>,
  { acceptClear, bigint }: {
    readonly [Name in keyof UnprotectOptions]?: UnprotectOptions[Name] | undefined;
  },
): Promise<DecryptionResult> {
  // Search inside marked objects too. Such an object may arrive unencrypted but with encrypted
  // fields, if it was published when only those fields were marked.
  const fields = markedValues(marks.root, data, true);
  const decryptedJson = new Map<MarkedValue, string>();
  const checkLimits = createLimitCheck(limits);
  const parse = (json: string): unknown => {
    // The quick test looks for delimiters around a number, so the brackets let it find a bare one.
    if (!mayHoldLongInteger(`[${json}]`) || !holdsLongInteger(json)) return JSON.parse(json);
    return bigint === false ? JSON.parse(json) : parseExactly(json, bigint === undefined);
  };
  await replaceAll(
    fields.filter((value) => typeof readField(value) === "string"),
    async (value) => {
      const text = readField(value) as string;
      if (typeof acceptClear === "function" && acceptClear(text)) return text;
      let plaintext: Uint8Array;
      try {
        plaintext = await cipher.decrypt(text);
      } catch (cause) {
        // An error that tells the worker what to do, such as an outage, must reach it unchanged.
        if (isInstruction(cause)) throw cause;
        const looksClear = cause instanceof MalformedCiphertextError || !mayHoldCiphertext(text);
        // By default, accept clear text only in a field that some producers might leave unencrypted.
        if (looksClear && (acceptClear ?? !isEncryptedEverywhere(value))) return text;
        const hint = looksClear ? "; if it was sent in clear, set the option 'acceptClear'" : "";
        throwDecryptError(value, describeCipherError(cause) + hint, { cause });
      }
      checkLimits(value, plaintext);
      try {
        const json = decoder.decode(plaintext);
        decryptedJson.set(value, json);
        return parse(json);
      } catch {
        // Drop the parser's error, because it quotes the plaintext.
        throwDecryptError(value, "what was encrypted is no JSON");
      }
    },
  );
  const outermostFields = fields.filter((value) => !isInsideMarked(value));
  const clearFields = outermostFields.filter((value) => !decryptedJson.has(value));
  // The plaintexts are needed again only to redact an error, so keep them as JSON text, which takes
  // far less memory than a copy. Clear values have no such text, and must be copied.
  const clearCopies = clearFields.map((value) => structuredClone(readField(value)));
  const recall = (): unknown[] => [...clearCopies, ...Array.from(decryptedJson.values(), parse)];
  return { values: outermostFields, clear: clearFields, decryptedJson, getPlaintexts: recall };
}

/** Returns false if a text has no run of characters that could be a tag in base64 or hex. */
export function mayHoldCiphertext(text: string): boolean {
  return text.length >= ENCODED_TAG_LENGTH && ENCODED_TAG.test(text);
}

/**
 * Creates the check that each plaintext of a payload must pass before it is parsed. The earlier
 * check of the message body is not enough, because it counted each ciphertext as one string.
 */
function createLimitCheck(
  { maxValues, maxNesting }: Required<BodyLimits>,
): (field: MarkedValue, plaintext: Uint8Array) => void {
  let remainingValues = maxValues;
  return (field, plaintext) => {
    const { values, nesting } = countValuesAndDepth(plaintext, remainingValues, maxNesting);
    remainingValues -= values;
    if (remainingValues < 0) {
      throwDecryptError(
        field,
        `the encrypted members have more than ${maxValues} values, which is limits.maxValues`,
      );
    }
    // The 1 is the envelope, which counts as the first level.
    if (nesting > 0 && 1 + keysOf(field).length + nesting > maxNesting) {
      throwDecryptError(field, `in its envelope it nests deeper than ${maxNesting} levels`);
    }
  };
}

function throwDecryptError(field: MarkedValue, reason: string, options?: ErrorOptions): never {
  throw new DecryptError(`Cannot decrypt '${pathOf(field)}': ${reason}`, options);
}

/**
 * Returns true if the SDKs of other languages and every release of this library encrypt this field
 * as a value of its own. `portable` means that the other SDKs find its mark.
 */
function isEncryptedEverywhere(field: MarkedValue): boolean {
  return field.place.portable && !isInsideMarked(field);
}

function isInsideMarked({ parent }: MarkedValue): boolean {
  return parent !== undefined && (parent.place.marked || isInsideMarked(parent));
}

/**
 * Replaces either all values or none, with limited concurrency. After a failure, it starts no more
 * calls, and waits for the calls in flight before it throws.
 */
async function replaceAll(
  fields: readonly MarkedValue[],
  transform: (field: MarkedValue) => unknown,
): Promise<void> {
  const results: unknown[] = new Array(fields.length);
  const failures: unknown[] = [];
  let nextIndex = 0;
  const processRemaining = async (): Promise<void> => {
    try {
      while (nextIndex < fields.length && failures.length === 0) {
        const index = nextIndex++;
        results[index] = await transform(fields[index]!);
      }
    } catch (error) {
      failures.push(error);
    }
  };
  await Promise.all(fields.slice(0, MAX_CONCURRENT_CALLS).map(processRemaining));
  // Prefer an outage error, because other fields' failures prove nothing during an outage.
  if (failures.length > 0) {
    throw failures.find((error) => codeOf(error) === "dependency") ?? failures[0];
  }
  fields.forEach((field, index) => writeField(field, results[index]));
}

/** Serializes a value as the envelope codec would. */
function serializeField(field: MarkedValue): string {
  const clearValue = readField(field);
  // Drop the codec's error, because it would name fields inside the personal value.
  const json = typeof clearValue === "string"
    ? JSON.stringify(clearValue)
    : orUndefined(() => toJson(clearValue, ""));
  if (json !== undefined) return json;
  throw new BabelQueueError(
    "invalid_data",
    `Cannot encrypt '${
      pathOf(field)
    }': it contains a value that JSON cannot represent, such as NaN, a Map or a cycle`,
  );
}

/** Extracts the reason from our own cipher errors. Any other message could contain anything. */
function describeCipherError(cause: unknown): string {
  const isOurError = cause instanceof DecryptError || cause instanceof MalformedCiphertextError;
  if (!isOurError) return "the cipher refused it";
  return cause.message.replace(/^Cannot decrypt a value: /, "");
}
