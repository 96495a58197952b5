/**
 * Encrypts and decrypts the marked members of a payload.
 *
 * @module
 */

import { MAX_NESTING } from "../core/contract.ts";
import { BabelQueueError, DecryptError, MalformedCiphertextError } from "../core/errors.ts";
import { toJson } from "../core/json.ts";
import { type BodyLimits, DEFAULT_LIMITS, measure } from "../core/limits.ts";
import { holdsLongInteger, mayHoldLongInteger, parseExactly } from "../core/numbers.ts";
import { codeOf, orUndefined } from "../core/thrown.ts";
import { isInstruction } from "../runtime/delivery/outage.ts";
import { schemaOf } from "../features/schema/provider.ts";
import { checkOptions, flag, type OptionCheck } from "../internal/util/option_checks.ts";
import type { Cipher } from "./cipher.ts";
import {
  checkNesting,
  keysOf,
  type MarkedSchema,
  type MarkedValue,
  markedValues,
  pathOf,
  refuseFaults,
  replace,
  valueOf,
} from "./marks.ts";
import { Marks } from "./places.ts";

/** Options of {@linkcode unprotect}. */
export interface UnprotectOptions {
  /**
   * Accepts an unencrypted string in a marked field, for use while unencrypted messages are still
   * queued. A string that looks like a ciphertext of another key is still refused; pass a function
   * that returns true for those that are in fact plaintext.
   *
   * @default {true only at the marks that other SDKs do not follow, such as those behind `$ref`}
   */
  readonly acceptClear?: boolean | ((text: string) => boolean);
  /**
   * True gives every integer beyond 2^53 as a `bigint`; false rounds it.
   *
   * @default {a `bigint` only where a number would change the digits}
   */
  readonly bigint?: boolean;
}

/** Checks {@linkcode UnprotectOptions.acceptClear}. */
export const acceptClearCheck: OptionCheck = (name, value) => {
  if (typeof value !== "function") flag(name, value);
};

/** Most values at the cipher at a time. Each call holds memory until it ends, and a key service has a quota. */
const MAX_IN_FLIGHT = 64;

/** The least that any authenticated ciphertext has: a tag of 16 bytes, as base64 or hex. */
const TAG = /[\w+/-]{22}/;

const encoder = /* @__PURE__ */ new TextEncoder();
const decoder = /* @__PURE__ */ new TextDecoder("utf-8", { fatal: true });

/**
 * Encrypts the marked fields of `data`, in place. A value of any type is replaced by the ciphertext
 * of its JSON text. When one field fails, none is changed. Call it once: a second call encrypts the
 * ciphertexts.
 *
 * @param data The payload.
 * @param schema The schema of its URN; without one nothing is marked.
 * @param cipher The cipher.
 * @throws {BabelQueueError} `invalid_option` for a mark that cannot be applied; `invalid_data` for
 *   a value that JSON cannot carry, or that nests deeper than an envelope may.
 *
 * @example Both ways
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
// Contract: C259–C261, C271.
export async function protect(
  data: unknown,
  schema: MarkedSchema | null | undefined,
  cipher: Cipher | null | undefined,
): Promise<void> {
  if (!schema || !cipher) return;
  const marks = new Marks(schemaOf(schema, "a payload"));
  refuseFaults(marks.faults, "encrypt a payload");
  checkNesting(data);
  await seal(data, marks, cipher);
}

/** Encrypts the marked members of `data`, in place. */
export async function seal(
  data: unknown,
  marks: Marks,
  cipher: Cipher,
  onUnmarked?: (member: MarkedValue) => void,
): Promise<void> {
  await replaceAll(
    markedValues(marks.root, data, false, onUnmarked),
    (value) => cipher.encrypt(encoder.encode(jsonOf(value))),
  );
}

/**
 * Decrypts the marked fields of `data`, in place. A value that is not a string is left unchanged.
 * When one field fails, none is changed. Call it once.
 *
 * @param data The payload.
 * @param schema The schema of its URN; without one nothing is marked.
 * @param cipher The cipher.
 * @param options The handling of unencrypted values and large integers.
 * @throws {DecryptError} with the path of the field, never with its value.
 */
// Contract: C262, C265.
export async function unprotect(
  data: unknown,
  schema: MarkedSchema | null | undefined,
  cipher: Cipher | null | undefined,
  options: UnprotectOptions = {},
): Promise<void> {
  const checked = checkOptions(options, { acceptClear: acceptClearCheck, bigint: flag });
  if (!schema || !cipher) return;
  // As `protect` does, it takes any number of values, and does not count an envelope as a level.
  const limits = { ...DEFAULT_LIMITS, maxValues: Infinity, maxNesting: MAX_NESTING + 1 };
  await open(data, new Marks(schemaOf(schema, "a payload")), cipher, limits, checked);
}

/** The marked members of a payload that was decrypted. */
export interface Opened {
  /** All of them, now in clear. */
  readonly values: readonly MarkedValue[];
  /** Those that arrived in clear. */
  readonly clear: readonly MarkedValue[];
  /** Gives their values as they are now, also after a handler has changed its data. */
  readonly recall: () => unknown[];
  /** True when an integer was rounded. */
  readonly rounded: boolean;
}

/** Decrypts the marked members of `data`, in place. The limits hold for all plaintexts together. */
export async function open(
  data: unknown,
  marks: Marks,
  cipher: Cipher,
  limits: Required<BodyLimits>,
  { acceptClear, bigint }: {
    readonly [Name in keyof UnprotectOptions]?: UnprotectOptions[Name] | undefined;
  },
): Promise<Opened> {
  // A marked object that arrives in clear may have encrypted members, from a time when only they were marked.
  const values = markedValues(marks.root, data, true);
  const decrypted = new Map<MarkedValue, string>();
  const admit = admission(limits);
  let rounded = false;
  const read = (json: string): unknown => {
    if (!mayHoldLongInteger(`[${json}]`) || !holdsLongInteger(json)) return JSON.parse(json);
    rounded ||= bigint === false;
    return bigint === false ? JSON.parse(json) : parseExactly(json, bigint === undefined);
  };
  await replaceAll(values.filter((value) => typeof valueOf(value) === "string"), async (value) => {
    const text = valueOf(value) as string;
    if (typeof acceptClear === "function" && acceptClear(text)) return text;
    let plaintext: Uint8Array;
    try {
      plaintext = await cipher.decrypt(text);
    } catch (cause) {
      if (isInstruction(cause)) throw cause;
      const clear = cause instanceof MalformedCiphertextError || !TAG.test(text);
      if (clear && (acceptClear ?? !isEncryptedEverywhere(value))) return text;
      const hint = clear ? "; if it was sent in clear, set the option 'acceptClear'" : "";
      refuse(value, reasonOf(cause) + hint, { cause });
    }
    admit(value, plaintext);
    try {
      const json = decoder.decode(plaintext);
      decrypted.set(value, json);
      return read(json);
    } catch {
      // The parser's own error quotes the text.
      refuse(value, "what was encrypted is no JSON");
    }
  });
  const outermost = values.filter((value) => !isInsideMarked(value));
  const clear = outermost.filter((value) => !decrypted.has(value));
  // A text takes far less memory than a copy of its value, and only an error needs it.
  const copies = clear.map((value) => structuredClone(valueOf(value)));
  const recall = (): unknown[] => [...copies, ...Array.from(decrypted.values(), read)];
  return { values: outermost, clear, recall, rounded };
}

/** Makes the check that each plaintext of a payload passes before it is parsed: the body showed it as one text. */
function admission(
  { maxValues, maxNesting }: Required<BodyLimits>,
): (value: MarkedValue, plaintext: Uint8Array) => void {
  let left = maxValues;
  return (value, plaintext) => {
    const { values, nesting } = measure(plaintext, left, maxNesting);
    if ((left -= values) < 0) {
      refuse(
        value,
        `the encrypted members have more than ${maxValues} values, which is limits.maxValues`,
      );
    }
    // The envelope is the first level.
    if (nesting > 0 && 1 + keysOf(value).length + nesting > maxNesting) {
      refuse(value, `in its envelope it nests deeper than ${maxNesting} levels`);
    }
  };
}

function refuse(value: MarkedValue, why: string, options?: ErrorOptions): never {
  throw new DecryptError(`Cannot decrypt '${pathOf(value)}': ${why}`, options);
}

/** Returns true when the contract and every release encrypt a value on its own. */
function isEncryptedEverywhere(value: MarkedValue): boolean {
  return value.place.portable && !isInsideMarked(value);
}

function isInsideMarked({ parent }: MarkedValue): boolean {
  return parent !== undefined && (parent.place.marked || isInsideMarked(parent));
}

/** Replaces all values or none. After a failure no call starts, and those under way are awaited. */
async function replaceAll(
  values: readonly MarkedValue[],
  next: (value: MarkedValue) => unknown,
): Promise<void> {
  const results: unknown[] = new Array(values.length);
  const failures: unknown[] = [];
  let started = 0;
  const work = async (): Promise<void> => {
    try {
      while (started < values.length && failures.length === 0) {
        const index = started++;
        results[index] = await next(values[index]!);
      }
    } catch (error) {
      failures.push(error);
    }
  };
  await Promise.all(values.slice(0, MAX_IN_FLIGHT).map(work));
  // During an outage, another member's failure proves nothing.
  if (failures.length > 0) {
    throw failures.find((error) => codeOf(error) === "dependency") ?? failures[0];
  }
  values.forEach((value, index) => replace(value, results[index]));
}

/** JSON text of a value, as the codec writes it. */
function jsonOf(value: MarkedValue): string {
  const clear = valueOf(value);
  // The codec's error would name members inside the value.
  const json = typeof clear === "string"
    ? JSON.stringify(clear)
    : orUndefined(() => toJson(clear, ""));
  if (json !== undefined) return json;
  throw new BabelQueueError(
    "invalid_data",
    `Cannot encrypt '${
      pathOf(value)
    }': it holds what JSON cannot carry, such as NaN, a Map or a cycle`,
  );
}

/** The part of a cipher's message that says why; a cipher of the user may say anything. */
function reasonOf(cause: unknown): string {
  const ours = cause instanceof DecryptError || cause instanceof MalformedCiphertextError;
  if (!ours) return "the cipher refused it";
  return cause.message.replace(/^Cannot decrypt a value: /, "");
}
