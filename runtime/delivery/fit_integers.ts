/**
 * Gives a schema each long integer (one beyond 2^53) in the type that the schema wants.
 *
 * JSON does not say whether `100000000000000000000` was a float or an integer, and Standard Schema
 * does not reveal a field's type. So the payload is validated in rounds. After each, a long integer
 * that prints alike as a number and as a `bigint` is _switched_ to the other type if:
 *
 * - it lies under the path of an issue;
 * - the schema has coerced its number to a `bigint` with other digits, as `BigInt(number)` does; or
 * - the schema has replaced its `bigint` with a fallback (see `replaced_integers.ts`).
 *
 * @module
 */

import { InvalidPayloadError } from "../../core/errors.ts";
import { printsAlike } from "../../core/numbers.ts";
import { type MessageDefinition, outputOf, type StandardResult, validate } from "../api/message.ts";
import { indexIssues, type Location, valueAt } from "./locations.ts";
import { findReplaced, type PlacedInteger } from "./replaced_integers.ts";

/** Bounds the work for a schema that reports only one issue at a time. */
const MAX_ROUNDS = 16;

/** A long integer in the copy of a payload. */
interface LongInteger extends PlacedInteger {
  readonly arrivedAsNumber: boolean;
  /** The length of the path of the issue that last switched it, or -1 if none has. */
  issueDepth: number;
  /** How often an issue has switched it. The second switch undoes the first, and is the last. */
  issueSwitches: number;
  wasCoerced: boolean;
}

/**
 * Validates a payload like `validate`, but switches long integers to the types that the schema
 * wants. It does not change `payload`.
 *
 * @throws {InvalidPayloadError} naming the first violation. If the schema would accept only a
 *   rounded integer, or rounds or replaces one itself, the error says so.
 * @internal Exported for the packages of this library.
 */
export async function validateFittingIntegers(
  definition: MessageDefinition<unknown, unknown>,
  payload: unknown,
): Promise<unknown> {
  const integers: LongInteger[] = [];
  const data = holdsLongInteger(payload)
    ? copyAndCollect(payload, undefined, integers, new Map())
    : payload;
  if (integers.length === 0) return await validate(definition, payload);
  const schema = definition.schema["~standard"];
  const switchable = integers.filter(({ exact }) => printsAlike(exact));
  let result = await schema.validate(data);
  for (let round = 1; round < MAX_ROUNDS && switchIntegers(switchable, result); round++) {
    result = await schema.validate(data);
  }
  if (result?.issues) {
    const depthOfIssue = indexIssues(result.issues);
    const inexact = integers.filter((item) => !printsAlike(item.exact) && depthOfIssue(item) >= 0);
    inexact.forEach(switchType);
    const acceptsRounded = inexact.length > 0 && !(await schema.validate(data))?.issues;
    if (acceptsRounded) throw lostDigitsError(definition, inexact[0]!);
  }
  let output = outputOf(definition, result);
  const replaced = await findReplaced(integers, output, () => schema.validate(data));
  if (replaced.length > 0) {
    const inexact = replaced.find(({ exact }) => !printsAlike(exact));
    if (inexact) throw lostDigitsError(definition, inexact);
    replaced.forEach(switchType);
    output = outputOf(definition, await schema.validate(data));
  }
  // A schema may insist on a number, and then convert it. That is exact if a number was sent.
  const changed = findCoerced(switchable, output).find((item) => !item.arrivedAsNumber) ??
    findRounded(integers, data, output);
  if (changed) throw lostDigitsError(definition, changed);
  return output;
}

/** Switches the integers that a round has shown to have the wrong type. Returns true if any did. */
function switchIntegers(
  integers: readonly LongInteger[],
  result: StandardResult<unknown>,
): boolean {
  if (!result?.issues) {
    const coerced = findCoerced(integers, result?.value).filter((item) => !item.wasCoerced);
    for (const integer of coerced) {
      integer.wasCoerced = true;
      switchType(integer);
    }
    return coerced.length > 0;
  }
  const depthOfIssue = indexIssues(result.issues);
  let hasSwitched = false;
  for (const integer of integers) {
    const depth = depthOfIssue(integer);
    // If the issue has moved to an enclosing object, the last switch was right and must stay.
    if (depth < Math.max(0, integer.issueDepth) || integer.issueSwitches === 2) continue;
    integer.issueDepth = depth;
    integer.issueSwitches++;
    switchType(integer);
    hasSwitched = true;
  }
  return hasSwitched;
}

function isNumberNow({ parent, location }: LongInteger): boolean {
  return typeof parent[location.key] === "number";
}

function switchType(integer: LongInteger): void {
  const { parent, location, exact } = integer;
  parent[location.key] = isNumberNow(integer) ? exact : Number(exact);
}

/**
 * Returns the numbers that appear in a schema's output as a `bigint` with other digits. They are
 * matched by value, because a transform may move them.
 */
function findCoerced(integers: readonly LongInteger[], output: unknown): LongInteger[] {
  const atRisk = integers.filter((item) =>
    isNumberNow(item) && BigInt(Number(item.exact)) !== item.exact
  );
  if (atRisk.length === 0) return atRisk;
  const outputValues = reachableValues(output);
  return atRisk.filter(({ exact }) => outputValues.has(BigInt(Number(exact))));
}

/**
 * Returns an integer that the schema has converted to a number with other digits, as
 * `z.coerce.number()` does. A transform may move the number, so it also counts elsewhere in the
 * output, unless another field explains it or the output still has the exact integer.
 */
function findRounded(
  integers: readonly LongInteger[],
  input: unknown,
  output: unknown,
): LongInteger | undefined {
  const atRisk = integers.filter(({ exact }) => !printsAlike(exact));
  if (atRisk.length === 0) return undefined;
  const outputValues = reachableValues(output);
  const suspects = atRisk.filter(({ exact }) => outputValues.has(Number(exact)));
  if (suspects.length === 0) return undefined;
  const sentNumbers = new Set(reachableValues(input));
  for (const { exact } of integers) if (printsAlike(exact)) sentNumbers.add(Number(exact));
  return suspects.find(({ exact, location }) =>
    valueAt(output, location) === Number(exact) ||
    (!sentNumbers.has(Number(exact)) && !outputValues.has(exact))
  );
}

/** Returns a value and everything in it. A set's iterator also visits what is added meanwhile. */
function reachableValues(root: unknown): ReadonlySet<unknown> {
  const values = new Set([root]);
  for (const value of values) {
    if (typeof value !== "object" || value === null || ArrayBuffer.isView(value)) continue;
    const children = value instanceof Map || value instanceof Set ? value : Object.values(value);
    for (const child of children) values.add(child);
  }
  return values;
}

/** Returns the digits of a long integer of either type, or undefined for any other value. */
function toLongInteger(value: unknown): bigint | undefined {
  if (typeof value !== "number" && typeof value !== "bigint") return undefined;
  const size = Math.abs(Number(value));
  // From 1e21 on, a number is written with an exponent.
  const isLong = size > Number.MAX_SAFE_INTEGER && (typeof value === "bigint" || size < 1e21);
  return isLong ? BigInt(String(value)) : undefined;
}

/** A plugin may have put class instances into the payload. Those are passed on as they are. */
function isJsonContainer(value: unknown): value is Record<string, unknown> {
  return Array.isArray(value) ||
    (typeof value === "object" && value !== null &&
      Object.getPrototypeOf(value) === Object.prototype);
}

/** Saves the copy of a payload that has no long integer. */
function holdsLongInteger(value: unknown, visited: Set<object> = new Set()): boolean {
  if (!isJsonContainer(value)) return toLongInteger(value) !== undefined;
  if (visited.has(value)) return false;
  visited.add(value);
  return Object.values(value).some((child) => holdsLongInteger(child, visited));
}

/** Copies a payload, and adds the copy's long integers to `integers`. */
function copyAndCollect(
  value: unknown,
  outer: Location | undefined,
  integers: LongInteger[],
  copies: Map<object, object>,
): unknown {
  if (!isJsonContainer(value)) return value;
  if (copies.has(value)) return copies.get(value);
  const parent = (Array.isArray(value) ? [...value] : { ...value }) as Record<string, unknown>;
  copies.set(value, parent);
  for (const [key, child] of Object.entries(parent)) {
    const location = { key, outer };
    const exact = toLongInteger(child);
    if (exact === undefined) parent[key] = copyAndCollect(child, location, integers, copies);
    else {
      integers.push({
        parent,
        location,
        exact,
        arrivedAsNumber: typeof child === "number",
        issueDepth: -1,
        issueSwitches: 0,
        wasCoerced: false,
      });
    }
  }
  return parent;
}

function lostDigitsError(
  { urn }: MessageDefinition<unknown, unknown>,
  { location }: LongInteger,
): InvalidPayloadError {
  const path: string[] = [];
  for (let step: Location | undefined = location; step; step = step.outer) path.unshift(step.key);
  return new InvalidPayloadError(
    urn,
    `${path.join(".")}: the schema wants a number, which would change this integer beyond 2^53; ` +
      "accept a bigint, or give the handler the option 'bigint: false' to round it",
  );
}
