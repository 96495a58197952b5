/**
 * Lists the known differences between this library's codec (_ours_) and the published Python SDK
 * (_theirs_). `python_validation_test.ts` fails on any disagreement that no entry explains, and on
 * any entry whose example no longer shows the difference.
 *
 * @module
 */

import { bytes } from "../../fixtures/bytes.ts";
import type { Node } from "../../core/reference.ts";
import { type Disagreement, memberOf, nodeOf, textOf } from "./comparison.ts";

/** A difference that the contract documents. */
export interface Difference {
  /** The contract rules that document the difference. */
  readonly rule: string;
  /** The description of the difference. */
  readonly name: string;
  /** A body that shows the difference. */
  readonly example: string | Uint8Array;
  /** Checks whether this difference accounts for a disagreement about `body`. */
  explains(disagreement: Disagreement, body: Uint8Array): boolean;
}

/** Returns a number's source text, or undefined for any other value. */
function numberLiteral(node: Node | undefined): string | undefined {
  return node?.kind === "number" ? node.raw : undefined;
}

function isInteger(number: string): boolean {
  return /^-?[0-9]+$/.test(number);
}

function versionOf(body: Uint8Array): Node | undefined {
  return memberOf(memberOf(nodeOf(body) ?? undefined, "meta"), "schema_version");
}

function attemptsLiteral(body: Uint8Array): string {
  return numberLiteral(memberOf(nodeOf(body) ?? undefined, "attempts")) ?? "";
}

/** Returns a body's `attempts`, or 0 if it is missing or not an integer literal. */
function attemptCount(body: Uint8Array): bigint {
  const attempts = attemptsLiteral(body);
  return isInteger(attempts) ? BigInt(attempts) : 0n;
}

/** Empties every JSON string, so that its content is not mistaken for brackets or numbers. */
function withoutStrings(text: string): string {
  return text.replaceAll(/"(?:[^"\\]|\\.)*"/gs, '""');
}

/** Returns a body's maximum nesting depth. It counts brackets, so the JSON need not be valid. */
function depthOf(body: Uint8Array): number {
  let depth = 0;
  let deepest = 0;
  for (const char of withoutStrings(textOf(body) ?? "")) {
    if (char === "{" || char === "[") deepest = Math.max(deepest, ++depth);
    else if (char === "}" || char === "]") depth--;
  }
  return deepest;
}

/** Checks whether any number literal in the body passes `test`. */
function someNumber(body: Uint8Array, test: (number: string) => boolean): boolean {
  const numbers = withoutStrings(textOf(body) ?? "").match(/-?[0-9][-+.0-9eE]*/g) ?? [];
  return numbers.some(test);
}

/** Checks whether any string or member name, at any depth, passes `test`. */
function someText(node: Node, test: (text: string) => boolean): boolean {
  return test(node.text ?? "") || (node.items ?? []).some((item) => someText(item, test)) ||
    (node.members ?? []).some(([name, value]) => test(name) || someText(value, test));
}

/**
 * Checks whether a disagreement is consistent with only Python being able to parse the body. This
 * does not cover a different `status`.
 */
function onlyPythonParses({ aspect, ours }: Disagreement): boolean {
  switch (aspect) {
    case "decoded":
      return ours === "empty";
    case "urn":
    case "warnings":
      return ours === "";
    default:
      return aspect === "accepts" && ours === "false";
  }
}

/**
 * Checks whether a disagreement is consistent with only this library being able to parse the body.
 * `error` is the `decoded` result that Python then gives.
 */
function onlyWeParse({ aspect, ours, theirs }: Disagreement, error: string): boolean {
  switch (aspect) {
    case "status":
      return ours === "ok" && theirs === "poison";
    case "decoded":
      return theirs === error;
    case "urn":
    case "warnings":
      return theirs === "";
    default:
      return aspect === "accepts" && theirs === "false";
  }
}

/** Removes a name from a space-separated list of member names. */
function orderWithout(order: string, name: string): string {
  return order.split(" ").filter((memberName) => memberName !== name).join(" ");
}

/**
 * Checks whether two member orders differ only in the position of `job`, as they do when it
 * replaces the `urn` alias: first in ours, and last in theirs, apart from a trailing `attempts`.
 */
function differsOnlyInJobPosition(ours: string, theirs: string): boolean {
  return ours.startsWith("job ") && / job( attempts)?$/.test(theirs) &&
    orderWithout(ours, "job") === orderWithout(theirs, "job");
}

const NOT_UTF8 = Uint8Array.of(...bytes('{"job":"u","x":"'), 0xff, 0x22, 0x7d);

/** Every known difference. In the descriptions, "here" means this library. */
export const DIFFERENCES: readonly Difference[] = [
  {
    rule: "C47, G10",
    name: "a schema_version other than 1 is poison here, and in Python only to the worker",
    example: '{"job":"u","meta":{"schema_version":2}}',
    explains({ aspect, ours, theirs }, body) {
      const version = numberLiteral(versionOf(body)) ?? "1";
      return aspect === "status" && ours === "poison" && theirs === "ok" &&
        isInteger(version) && BigInt(version) !== 1n;
    },
  },
  {
    rule: "C68",
    name: "nesting is limited to 1000 levels here, and Python may hit its own limit from about 980",
    example: `{"job":"u","x":${"[".repeat(1000)}${"]".repeat(1000)}}`,
    explains(disagreement, body) {
      const { aspect, theirs } = disagreement;
      const depth = depthOf(body);
      if (depth < 980) return false;
      if (theirs === "RecursionError" || (aspect === "values" && theirs === "none")) return true;
      if (depth <= 1000) return onlyWeParse(disagreement, "RecursionError");
      return aspect === "status" ? theirs === "ok" : onlyPythonParses(disagreement);
    },
  },
  {
    rule: "C70",
    name: "an integer of more than 4300 digits is poison in Python, in any position",
    example: `{"job":"u","x":${"1".repeat(4301)}}`,
    explains: (disagreement, body) =>
      someNumber(body, (number) => /^-?[0-9]{4301,}$/.test(number)) &&
      onlyWeParse(disagreement, "empty"),
  },
  {
    rule: "C28",
    name: "a job that comes from the alias is the first member here and the last one in Python",
    example: '{"trace_id":"t","urn":"u","attempts":0}',
    explains: ({ aspect, ours, theirs }) =>
      aspect === "order" && differsOnlyInJobPosition(ours, theirs),
  },
  {
    rule: "C61",
    name: "attempts that were missing come before dead_letter here and last in Python",
    example: '{"job":"u","dead_letter":{}}',
    explains({ aspect, ours, theirs }, body) {
      const root = nodeOf(body) ?? undefined;
      if (memberOf(root, "attempts") || !memberOf(root, "dead_letter")) return false;
      const ourOrder = orderWithout(ours, "attempts");
      const theirOrder = orderWithout(theirs, "attempts");
      return aspect === "order" && theirs.endsWith(" attempts") &&
        (ourOrder === theirOrder || differsOnlyInJobPosition(ourOrder, theirOrder));
    },
  },
  {
    rule: "C139a, R37",
    name: "negative attempts count as 0 here and stay negative in Python",
    example: '{"job":"u","attempts":-4}',
    explains({ aspect, ours, theirs }, body) {
      const count = attemptCount(body);
      return aspect === "attempts" && count < 0n && ours === "1" && theirs === `${count + 1n}`;
    },
  },
  {
    rule: "C139a",
    name: "attempts are capped at 2^53-1 here and keep growing in Python",
    example: '{"job":"u","attempts":9223372036854775807}',
    explains({ aspect, ours, theirs }, body) {
      const count = attemptCount(body);
      return aspect === "attempts" && count >= BigInt(Number.MAX_SAFE_INTEGER) &&
        ours === `${Number.MAX_SAFE_INTEGER}` && theirs === `${count + 1n}`;
    },
  },
  {
    rule: "C67",
    name: "an escaped lone surrogate is valid here and poison in Python",
    example: '{"job":"u","x":"\\ud800"}',
    explains(disagreement, body) {
      const node = nodeOf(body);
      return onlyWeParse(disagreement, "empty") && node !== null &&
        someText(node, (text) => !text.isWellFormed());
    },
  },
  {
    rule: "C60, C70",
    name: "a retry keeps an unknown member that overflows a double here and is not JSON in Python",
    example: '{"job":"u","x":1e400}',
    explains: ({ aspect, theirs }, body) =>
      aspect === "values" && theirs === "none" &&
      someNumber(body, (number) => !isInteger(number) && !Number.isFinite(Number(number))),
  },
  {
    rule: "C39, C40",
    name: "accepts() needs attempts to have an integer value here and an integer literal in Python",
    example: '{"job":"u","trace_id":"t","data":{},"meta":{"schema_version":1},"attempts":1.0}',
    explains({ aspect, ours, theirs }, body) {
      const attempts = attemptsLiteral(body);
      return aspect === "accepts" && attempts !== "" && ours !== theirs &&
        ours === `${Number.isInteger(Number(attempts))}` && theirs === `${isInteger(attempts)}`;
    },
  },
  {
    rule: "C39",
    name: "accepts() allows a schema_version of true only in Python",
    example: '{"job":"u","trace_id":"t","data":{},"meta":{"schema_version":true},"attempts":0}',
    explains: ({ aspect, theirs }, body) =>
      aspect === "accepts" && theirs === "true" && versionOf(body)?.raw === "true",
  },
  {
    rule: "C24, C66",
    name: "decode() reads invalid UTF-8 only in Python, though the body is poison in both",
    example: NOT_UTF8,
    explains: (disagreement, body) => textOf(body) === null && onlyPythonParses(disagreement),
  },
  {
    rule: "C24, C71",
    name: "decode() reads NaN and Infinity only in Python, though the body is poison in both",
    example: '{"job":"u","x":NaN}',
    explains: (disagreement, body) =>
      /NaN|Infinity/.test(withoutStrings(textOf(body) ?? "")) && onlyPythonParses(disagreement),
  },
];

/** Returns the known differences that account for a disagreement, if any. */
export function explanations(disagreement: Disagreement, body: Uint8Array): readonly Difference[] {
  return DIFFERENCES.filter((difference) => difference.explains(disagreement, body));
}
