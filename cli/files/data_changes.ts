/**
 * Parses message data from the command line: the payload of `bq publish`, and the `--patch`,
 * `--set` and `--unset` options of `bq dlq edit`. Numbers keep their literals, as
 * `text/exact_numbers.ts` describes.
 *
 * @module
 */

import type { BabelQueueOptions, JsonObject } from "@bq/core";
import {
  getOwnMember,
  isContainer,
  mapMembers,
  mergePatch,
  parseWithLiterals,
} from "@bq/core/operations";
import { hasTooManyValues, readJsonFile } from "@bq/core/transport";
import { UsageError } from "../terminal/exit.ts";
import { readErrorThrower, readText } from "./files.ts";
import type { Io } from "../terminal/io.ts";
import { parseKeepingLiterals, withParsedNumbers } from "../text/exact_numbers.ts";
import { jsonText } from "../text/printable.ts";
import { MASK } from "../text/secrets.ts";
import { isWindows, shellWord } from "../text/shell.ts";

/**
 * Reads a JSON object from an argument: literal JSON, `@file`, or `-` for standard input. Errors
 * refer to literal JSON as `description`. `maxBytes` has the same default as in the client.
 *
 * @param parse Parses the text, once it is known to be valid.
 */
export async function readJsonArgument(
  io: Io,
  input: string,
  description: string,
  { maxBytes = 2 ** 26, ...limits }: BabelQueueOptions["limits"] = {},
  parse: (text: string) => unknown = parseKeepingLiterals,
): Promise<JsonObject> {
  const path = input === "-" ? input : input.startsWith("@") ? input.slice(1) : undefined;
  const refuse = path !== undefined ? readErrorThrower(path) : (why: string): never => {
    throw new UsageError(`Cannot read ${description}: ${why}; to read from a file, use @file`);
  };
  const text = path === undefined ? input : await readText(io, path, maxBytes);
  if (hasTooManyValues(new TextEncoder().encode(text), limits)) {
    refuse("it has more JSON values than a worker accepts (limits.maxValues)");
  }
  const value = readJsonFile(text, refuse);
  if (!isContainer(value) || Array.isArray(value)) refuse("it must be a JSON object");
  assertNoMask(value, "data");
  return parse(text.replace(/^\ufeff/, "")) as JsonObject;
}

/** Throws if a value was copied from output in which encrypted fields are masked. */
function assertNoMask(value: unknown, path: string): void {
  if (value === MASK) {
    throw new UsageError(
      `Cannot set ${path} to '${MASK}': that is only the placeholder that bq shows for an ` +
        "encrypted value. Omit the field, or give its real value",
    );
  }
  if (!isContainer(value)) return;
  for (const [name, member] of Object.entries(value)) {
    if (member === MASK || isContainer(member)) assertNoMask(member, `${path}.${name}`);
  }
}

/** Splits `name=value` at the first `=`. `option` names the option in the error message. */
export function parseNameValue(
  text: string,
  option: string,
): readonly [name: string, value: string] {
  const index = text.indexOf("=");
  if (index < 1) throw new UsageError(`Cannot use ${option}: it must have the form name=value`);
  return [text.slice(0, index), text.slice(index + 1)];
}

/** The change that `bq dlq edit` makes to the data of each message. */
export interface Change {
  /** A description of each step, to show to the user. */
  readonly steps: readonly string[];
  /** Returns a changed copy of the data, in which each new number is an exact number. */
  apply(data: JsonObject): JsonObject;
}

/** Reads `--patch`, `--set` and `--unset`, which apply in this order. */
export async function parseEditOptions(
  io: Io,
  options: {
    readonly patch?: readonly string[] | undefined;
    readonly set?: readonly string[] | undefined;
    readonly unset?: readonly string[] | undefined;
  },
  warn: (text: string) => void,
): Promise<Change> {
  const [lastPatch, ...ignored] = options.patch?.toReversed() ?? [];
  if (ignored.length > 0) {
    warn("Only the last --patch is applied. Merge the patches into one object.");
  }
  const patch = lastPatch === undefined
    ? {}
    : await readJsonArgument(io, lastPatch, "--patch", {}, parseWithLiterals);
  const assignments = (options.set ?? []).map((text) => {
    const [path, value] = parseNameValue(text, "--set");
    return [parsePath(path), parseValue(value), value] as const;
  });
  for (const [keys, value] of assignments) assertNoMask(value, `data.${keys.join(".")}`);
  const removals = (options.unset ?? []).map(parsePath);
  const steps = [
    ...(options.patch === undefined ? [] : [`patch ${Object.keys(patch).join(", ")}`]),
    ...assignments.map(([keys, value]) => `set data.${keys.join(".")} to ${jsonText(value)}`),
    ...removals.map((keys) => `remove data.${keys.join(".")}`),
  ];
  if (steps.length === 0) throw new UsageError("Cannot edit: pass --set, --unset or --patch");
  // `apply` runs for every message, but each `--set` should warn only once.
  const warnedPaths = new Set<readonly string[]>();
  return {
    steps,
    apply(data) {
      const changed = deepCopy(mergePatch(data, patch)) as JsonObject;
      for (const [keys, value, rawText] of assignments) {
        if (
          !warnedPaths.has(keys) &&
          mayBeMeantAsString(
            withParsedNumbers(keys.reduce(getOwnMember, data)),
            withParsedNumbers(value),
            rawText,
          )
        ) {
          warnedPaths.add(keys);
          const path = keys.join(".");
          // No way of escaping a double quote works in both cmd.exe and PowerShell.
          const remedy = isWindows()
            ? "put the value in a file and use --patch"
            : `use --set ${shellWord(`${path}="${rawText}"`)}`;
          warn(
            `--set stores data.${path} as the number ${jsonText(value)}. ` +
              `To store a string, ${remedy}`,
          );
        }
        setAtPath(changed, keys, deepCopy(value));
      }
      for (const keys of removals) removeAtPath(changed, keys);
      return changed;
    },
  };
}

/**
 * Returns true if `--set` produces a number where the user may have meant a string: the field was a
 * string, or it was not a number and a reader would change the text, as from `1.10` to `1.1`.
 */
function mayBeMeantAsString(oldValue: unknown, value: unknown, rawText: string): boolean {
  if (typeof value !== "number" && typeof value !== "bigint") return false;
  return typeof oldValue === "string" ||
    (typeof oldValue !== "number" && String(value) !== rawText);
}

/** Splits a dotted path, written as in a filter, into keys. The prefix `data.` is optional. */
function parsePath(path: string): string[] {
  const keys = path.replace(/^data\./, "").split(".");
  if (keys.some((key) => key === "" || key === "__proto__" || /[[\]]/.test(key))) {
    throw new UsageError(
      `Cannot use the path '${path}': expected a dot-separated path, such as items.0.price`,
    );
  }
  return keys;
}

/**
 * Parses the value of `--set` as JSON, or else takes it as a string. Invalid JSON that starts like
 * an object, an array or a quoted string is an error.
 */
function parseValue(text: string): unknown {
  // Pass the placeholder on as a string, so that its error is not one about JSON syntax.
  if (text === MASK) return text;
  if (/^\s*["[{]/.test(text)) {
    readJsonFile(text, (why) => {
      throw new UsageError(`Cannot read the value of --set: ${why}`);
    });
  }
  try {
    return parseWithLiterals(text);
  } catch {
    return text;
  }
}

/** Unlike `structuredClone`, this keeps exact numbers. */
function deepCopy(value: unknown): unknown {
  return isContainer(value) ? mapMembers(value, deepCopy) : value;
}

/** Sets a value in place, creating missing objects. An array may grow by one item at its end. */
function setAtPath(data: unknown, keys: readonly string[], value: unknown): void {
  keys.reduce((node, key, depth) => {
    const isValidKey = !Array.isArray(node) || (/^\d+$/.test(key) && Number(key) <= node.length);
    if (!isContainer(node) || !isValidKey) {
      const parent = ["data", ...keys.slice(0, depth)].join(".");
      const why = Array.isArray(node)
        ? `${parent} is an array, and '${key}' is not an index from 0 to ${node.length}`
        : `${parent} is not an object or an array`;
      throw new Error(`Cannot set data.${keys.join(".")}: ${why}`);
    }
    const child = depth === keys.length - 1 ? value : getOwnMember(node, key) ?? {};
    node[key] = child;
    return child;
  }, data);
}

function removeAtPath(data: unknown, keys: readonly string[]): void {
  const parent = keys.slice(0, -1).reduce(getOwnMember, data);
  const key = keys.at(-1)!;
  if (!Array.isArray(parent)) {
    if (isContainer(parent)) delete parent[key];
  } else if (/^\d+$/.test(key)) parent.splice(Number(key), 1);
}
