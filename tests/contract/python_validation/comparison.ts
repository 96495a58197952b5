/**
 * Compares how this library's codec (_ours_) and the Python SDK (_theirs_) treat one body: how they
 * validate and decode it, and which _retry copy_ they write, with `attempts` incremented.
 *
 * @module
 */

import { EnvelopeCodec, type EnvelopeWarning, readEnvelope } from "@bq/core/codec";
import { identityVerdict } from "../../fixtures/identity_verdict.ts";
import { reemit } from "../../../core/splice.ts";
import { strictText } from "../../fixtures/bytes.ts";
import { clampAttempts, reconcile } from "../../../core/attempts.ts";
import { type Node, parseJson } from "../../core/reference.ts";
import type { PythonAnswer } from "./python.ts";

/**
 * A result that is compared. `attempts`, `values` and `order` describe the retry copy: its attempt
 * count, its other members' values, and the order of its members.
 */
export type Aspect =
  | "status"
  | "decoded"
  | "urn"
  | "accepts"
  | "warnings"
  | "attempts"
  | "values"
  | "order";

/** An aspect for which the two implementations give different results. */
export interface Disagreement {
  readonly aspect: Aspect;
  readonly ours: string;
  readonly theirs: string;
}

/** One implementation's result for each aspect, as a string. */
type Results = Readonly<Partial<Record<Aspect, string>>>;

/** Decodes a body, or returns null if it is not UTF-8. */
export function textOf(body: Uint8Array): string | null {
  try {
    return strictText(body);
  } catch {
    return null;
  }
}

/** Parses a body as strict JSON, or returns null if it is invalid. */
export function nodeOf(body: Uint8Array): Node | null {
  const text = textOf(body);
  try {
    return text === null ? null : parseJson(text);
  } catch {
    return null;
  }
}

/** Returns a member's value. If the member is repeated, the last occurrence wins. */
export function memberOf(object: Node | undefined, name: string): Node | undefined {
  return object?.members?.findLast(([memberName]) => memberName === name)?.[1];
}

/**
 * Serializes a value so that equal values give equal strings. Members are sorted, and the last of
 * repeated members wins. Integers stay exact, and other numbers are rounded to doubles.
 */
function canonicalText(node: Node): string {
  switch (node.kind) {
    case "object": {
      const members = new Map(node.members);
      const names = [...members.keys()].sort();
      const texts = names.map((name) =>
        `${JSON.stringify(name)}:${canonicalText(members.get(name) as Node)}`
      );
      return `{${texts.join(",")}}`;
    }
    case "array":
      return `[${(node.items ?? []).map(canonicalText).join(",")}]`;
    case "string":
      return JSON.stringify(node.text);
    case "number":
      return /[.eE]/.test(node.raw)
        ? `double ${Object.is(Number(node.raw), -0) ? "-0" : Number(node.raw)}`
        : `${BigInt(node.raw)}`;
    default:
      return node.raw;
  }
}

/** Returns the aspects of a retry copy; `values` is "none" if it is not a JSON object. */
function retryResults(retry: Uint8Array | null): Results {
  const node = retry && nodeOf(retry);
  if (node?.kind !== "object") return { values: "none" };
  const others = (node.members ?? []).filter(([name]) => name !== "attempts");
  const attempts = memberOf(node, "attempts");
  return {
    attempts: attempts ? canonicalText(attempts) : "none",
    values: canonicalText({ ...node, members: others }),
    order: [...new Set((node.members ?? []).map(([name]) => name))].join(" "),
  };
}

function ourResults(body: Uint8Array): Results & { readonly retry: Uint8Array } {
  const { verdict: status } = identityVerdict(body);
  const reading = readEnvelope(body);
  const validation = reading.validate();
  const isValid = status === "ok" && validation.versionSupported;
  const warnings: EnvelopeWarning[] = [];
  let decoded = "envelope";
  let envelope = {};
  try {
    envelope = EnvelopeCodec.decode(body, { onWarning: (warning) => warnings.push(warning) });
    if (Object.keys(envelope).length === 0) decoded = "empty";
  } catch (error) {
    decoded = (error as Error).name;
  }
  const attempts = clampAttempts(reconcile(reading.attempts, {}) + 1);
  return {
    status: isValid ? "ok" : "poison",
    decoded,
    urn: EnvelopeCodec.urn(envelope),
    accepts: `${EnvelopeCodec.accepts(envelope)}`,
    warnings: [...new Set(warnings.map(({ pointer }) => pointer))].sort().join(" "),
    retry: isValid ? reemit(body, { attempts, canonical: validation.canonical }) : new Uint8Array(),
  };
}

function theirResults(answer: PythonAnswer): Results {
  const { status, decoded, urn, accepts, warnings } = answer;
  return { status, decoded, urn, accepts: `${accepts}`, warnings: warnings.join(" ") };
}

/** The result of a comparison. */
export interface Comparison {
  /** The Python SDK's result for the body. */
  readonly status: "ok" | "poison";
  readonly disagreements: readonly Disagreement[];
}

/** Compares our results with Python's. Retry copies are compared only if both accept the body. */
export function compare(body: Uint8Array, answer: PythonAnswer): Comparison {
  const { retry, ...ourReading } = ourResults(body);
  const pairs: [Results, Results][] = [[ourReading, theirResults(answer)]];
  if (ourReading.status === "ok" && answer.status === "ok") {
    const theirCopy = answer.retry === null ? null : Buffer.from(answer.retry, "base64");
    const ourRetry = retryResults(retry);
    const theirRetry = retryResults(theirCopy);
    // If Python wrote no valid copy, report only `values` instead of all three aspects.
    if (theirRetry.values === "none") pairs.push([{ values: ourRetry.values ?? "" }, theirRetry]);
    else pairs.push([ourRetry, theirRetry]);
  }
  const disagreements = pairs.flatMap(([ours, theirs]) =>
    (Object.keys({ ...ours, ...theirs }) as Aspect[])
      .filter((aspect) => ours[aspect] !== theirs[aspect])
      .map((aspect) => ({ aspect, ours: ours[aspect] ?? "", theirs: theirs[aspect] ?? "" }))
  );
  return { status: answer.status, disagreements };
}
