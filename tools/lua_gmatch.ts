/**
 * Finds uses of `gmatch` that `lua.ts` must refuse.
 *
 * Upstash appears to run scripts on gopher-lua. There, the iterator of `gmatch` needs the state
 * that a `for` passes to it, and throws when it is called alone. Redis accepts both forms, so no
 * test against Redis can notice the difference.
 *
 * @module
 */

/** The start of a `for` that iterates directly over `string.gmatch(…)` or `text:gmatch(…)`. */
const FOR_OVER_GMATCH = /\bfor\s[\w\s,]+\sin\s+[\w.[\]]+[.:]gmatch\(/g;

/** Returns the lines that use `gmatch` outside the head of a `for`. `source` has no comments. */
export function findLooseGmatches(source: string): string[] {
  return source.split("\n").filter((line) => /\bgmatch\b/.test(line.replace(FOR_OVER_GMATCH, "")));
}
