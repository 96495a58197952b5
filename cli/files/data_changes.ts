/**
 * Reads data and changes of data from the command line.
 *
 * @module
 */

import type { BabelQueueOptions, JsonObject } from "@bq/core";
import { mergePatch } from "@bq/core/operations";
import { hasTooManyValues, readJsonFile } from "@bq/core/transport";
import { UsageError } from "../terminal/exit.ts";
import { readText, refusal } from "./files.ts";
import type { Io } from "../terminal/io.ts";
import { jsonText } from "../text/printable.ts";
import { MASK, maskEncrypted } from "../text/secrets.ts";
import { isWindows, shellWord } from "../text/shell.ts";

/** Parses JSON, with a `bigint` for each integer that a number would round. */
function parseExactly(text: string): unknown {
  return JSON.parse(text, (_, value, context?: { readonly source?: string }) => {
    const long = typeof value === "number" && !Number.isSafeInteger(value);
    return long && /^-?\d+$/.test(context?.source ?? "") ? BigInt(context!.source!) : value;
  });
}

/** A JSON object: the text itself, `@file`, or `-` for standard input. */
export async function objectOf(
  io: Io,
  given: string,
  what: string,
  { maxBytes = 2 ** 26, ...limits }: BabelQueueOptions["limits"] = {},
): Promise<JsonObject> {
  const path = given === "-" ? given : given.startsWith("@") ? given.slice(1) : undefined;
  const refuse = path !== undefined ? refusal(path) : (why: string): never => {
    throw new UsageError(`Cannot read ${what}: ${why}; to read a file, write @file`);
  };
  const text = path === undefined ? given : await readText(io, path, maxBytes);
  if (hasTooManyValues(new TextEncoder().encode(text), limits)) {
    refuse("it has more JSON values than a worker reads, which is limits.maxValues");
  }
  const value = readJsonFile(text, refuse);
  if (!isContainer(value) || Array.isArray(value)) refuse("it must be a JSON object");
  // A reviver takes many times the memory.
  return (/\d{16}/.test(text) ? parseExactly(text) : value) as JsonObject;
}

/** Splits `name=value`. */
export function pairOf(text: string, option: string): readonly [name: string, value: string] {
  const at = text.indexOf("=");
  if (at < 1) throw new UsageError(`Cannot use ${option}: it must have the form name=value`);
  return [text.slice(0, at), text.slice(at + 1)];
}

/** What `edit` does to the data of each message. */
export interface Change {
  /** Its steps in words. */
  readonly steps: readonly string[];
  apply(data: JsonObject): JsonObject;
}

/** Reads `--patch`, `--set` and `--unset`, which apply in this order. */
export async function changeOf(
  io: Io,
  options: {
    readonly patch?: readonly string[] | undefined;
    readonly set?: readonly string[] | undefined;
    readonly unset?: readonly string[] | undefined;
  },
  warn: (text: string) => void,
): Promise<Change> {
  const [lastPatch, ...ignored] = options.patch?.toReversed() ?? [];
  if (ignored.length > 0) warn("Only the last --patch is applied. Merge them into one object.");
  const patch = lastPatch === undefined ? {} : await objectOf(io, lastPatch, "--patch");
  const sets = (options.set ?? []).map((text) => {
    const [path, value] = pairOf(text, "--set");
    return [keysOf(path), valueOf(value), value] as const;
  });
  const unsets = (options.unset ?? []).map(keysOf);
  const steps = [
    ...(options.patch === undefined ? [] : [`patch ${Object.keys(patch).join(", ")}`]),
    ...sets.map(([keys, value]) => `set data.${keys.join(".")} to ${jsonText(value)}`),
    ...unsets.map((keys) => `remove data.${keys.join(".")}`),
  ];
  if (steps.length === 0) throw new UsageError("Cannot edit: pass --set, --unset or --patch");
  const warned = new Set<readonly string[]>();
  return {
    steps,
    apply(data) {
      const changed = structuredClone(mergePatch(data, patch));
      for (const [keys, value, typed] of sets) {
        if (!warned.has(keys) && turnsIntoNumber(keys.reduce(memberOf, data), value, typed)) {
          warned.add(keys);
          const path = keys.join(".");
          // No way to quote a double quote suits both shells of Windows.
          const cure = isWindows()
            ? "put it in a file for --patch"
            : `write --set ${shellWord(`${path}="${typed}"`)}`;
          warn(
            `--set makes data.${path} the number ${value}. ` +
              `For a text, ${cure}`,
          );
        }
        set(changed, keys, structuredClone(value));
      }
      for (const keys of unsets) unset(changed, keys);
      return changed;
    },
  };
}

/** Returns true if a number replaces a text, or if a new field loses the spelling that was typed, such as 1.10. */
function turnsIntoNumber(before: unknown, value: unknown, typed: string): boolean {
  if (typeof value !== "number" && typeof value !== "bigint") return false;
  return typeof before === "string" || (typeof before !== "number" && String(value) !== typed);
}

/** A path is written as in a filter; `data.` may be left out. */
function keysOf(path: string): string[] {
  const keys = path.replace(/^data\./, "").split(".");
  if (keys.some((key) => key === "" || key === "__proto__" || /[[\]]/.test(key))) {
    throw new UsageError(`Cannot use the path '${path}': write it as in items.0.price`);
  }
  return keys;
}

/** What is no JSON is a text, unless it begins as an object, a list or a quoted text does. */
function valueOf(text: string): unknown {
  if (/^\s*["[{]/.test(text)) {
    readJsonFile(text, (why) => {
      throw new UsageError(`Cannot read the value of --set: ${why}`);
    });
  }
  try {
    return parseExactly(text);
  } catch {
    return text;
  }
}

type Container = Record<string, unknown>;

function isContainer(value: unknown): value is Container {
  return typeof value === "object" && value !== null;
}

function memberOf(value: unknown, key: string): unknown {
  return isContainer(value) && Object.hasOwn(value, key) ? value[key] : undefined;
}

function set(data: unknown, keys: readonly string[], value: unknown): void {
  keys.reduce((place, key, at) => {
    const fits = !Array.isArray(place) || (/^\d+$/.test(key) && Number(key) <= place.length);
    if (!isContainer(place) || !fits) {
      const parent = ["data", ...keys.slice(0, at)].join(".");
      throw new Error(`Cannot set data.${keys.join(".")}: ${parent} has no place for '${key}'`);
    }
    return place[key] = at === keys.length - 1 ? value : memberOf(place, key) ?? {};
  }, data);
}

function unset(data: unknown, keys: readonly string[]): void {
  const [parent, key] = [keys.slice(0, -1).reduce(memberOf, data), keys.at(-1)!];
  if (!Array.isArray(parent)) {
    if (isContainer(parent)) delete parent[key];
  } else if (/^\d+$/.test(key)) parent.splice(Number(key), 1);
}

/** Without keys, a change must not put a clear value where a ciphertext was. */
export function refuseClearValues(before: JsonObject, after: JsonObject): void {
  const visit = (was: unknown, is: unknown, path: string): void => {
    if (was === MASK && is !== undefined && is !== MASK) {
      throw new Error(
        `Cannot change ${path}: it is encrypted, and the config has no 'cipher'. If it only looks encrypted, pass --not-encrypted`,
      );
    }
    if (!isContainer(was)) return;
    for (const [key, one] of Object.entries(was)) visit(one, memberOf(is, key), `${path}.${key}`);
  };
  visit(maskEncrypted(before), maskEncrypted(after), "data");
}
