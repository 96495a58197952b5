/**
 * Compares messages before and after an edit, so that the edit's plan can list what changes.
 *
 * @module
 */

import { getOwnMember, isContainer } from "@bq/core/operations";
import { jsonText } from "../text/printable.ts";
import { maskEncryptedText } from "../text/secrets.ts";

/** Bounds the memory and the page of a plan whose messages all have different fields. */
const MAX_DIFFERENCES = 500;
const MAX_VALUE_CHARS = 300;
/** How much of two long values' common start is shown before their first difference. */
const CONTEXT_CHARS = 40;

/** One kind of change to one path. The values are JSON excerpts from the first such message. */
export interface Difference {
  readonly path: string;
  readonly kind: "changed" | "new" | "removed";
  readonly before: string;
  readonly after: string;
  /** The number of messages with this change. */
  count: number;
  /** True if a later message has other values. */
  varies: boolean;
}

export class Differences {
  messageCount = 0;
  unchangedCount = 0;
  /** The number of changes that did not fit in the list. */
  omittedCount = 0;
  readonly #byKindAndPath: Map<string, Difference> = new Map();

  get list(): Difference[] {
    return [...this.#byKindAndPath.values()];
  }

  /** Adds one message, given its masked data before and after the edit. */
  add(before: unknown, after: unknown): void {
    const changes = [...compare(before, after, "data")];
    this.messageCount++;
    if (changes.length === 0) this.unchangedCount++;
    for (const change of changes) {
      const key = `${change.kind} ${change.path}`;
      const known = this.#byKindAndPath.get(key);
      if (known !== undefined) {
        known.count++;
        known.varies ||= known.before !== change.before || known.after !== change.after;
      } else if (this.#byKindAndPath.size < MAX_DIFFERENCES) this.#byKindAndPath.set(key, change);
      else this.omittedCount++;
    }
  }
}

function* compare(before: unknown, after: unknown, path: string): Generator<Difference> {
  if (isContainer(before) && isContainer(after) && Array.isArray(before) === Array.isArray(after)) {
    for (const name of new Set([...Object.keys(before), ...Object.keys(after)])) {
      yield* compare(getOwnMember(before, name), getOwnMember(after, name), `${path}.${name}`);
    }
    return;
  }
  if (before === after) return;
  const oldText = before === undefined ? "" : jsonText(before);
  const newText = after === undefined ? "" : jsonText(after);
  if (oldText === newText) return;
  const kind = before === undefined ? "new" : after === undefined ? "removed" : "changed";
  const excerpts = excerptsOf(maskEncryptedText(oldText), maskEncryptedText(newText));
  yield { path, kind, ...excerpts, count: 1, varies: false };
}

/** Shortens two long texts to the part where they begin to differ. */
function excerptsOf(before: string, after: string): { before: string; after: string } {
  let commonChars = 0;
  while (commonChars < before.length && before[commonChars] === after[commonChars]) commonChars++;
  const start = commonChars + CONTEXT_CHARS > MAX_VALUE_CHARS ? commonChars - CONTEXT_CHARS : 0;
  const end = start + MAX_VALUE_CHARS;
  const excerpt = (text: string): string =>
    (start > 0 ? "…" : "") + text.slice(start, end).toWellFormed() + (text.length > end ? "…" : "");
  return { before: excerpt(before), after: excerpt(after) };
}
