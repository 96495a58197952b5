/**
 * Finds "did you mean" suggestions for a mistyped queue name or URN.
 *
 * @module
 */

/** Returns the closest of `names` other than `name`, ignoring case, if any is close enough. */
export function nearest(name: string, names: Iterable<string>): string | undefined {
  // Allow one typo per three characters, and at most three typos.
  const maxDistance = Math.min(3, Math.ceil(name.length / 3));
  let best: { readonly other: string; readonly distance: number } | undefined;
  for (const candidate of names) {
    if (candidate === name || Math.abs(candidate.length - name.length) > maxDistance) continue;
    const distance = editDistance(name.toLowerCase(), candidate.toLowerCase());
    if (distance < (best?.distance ?? maxDistance + 1)) best = { other: candidate, distance };
  }
  return best?.other;
}

/** The Levenshtein distance: the fewest characters to insert, delete or replace. */
function editDistance(source: string, target: string): number {
  let previousRow = Array.from({ length: target.length + 1 }, (_, index) => index);
  for (let i = 0; i < source.length; i++) {
    const row = [i + 1];
    for (let j = 0; j < target.length; j++) {
      const replaceCost = previousRow[j]! + (source[i] === target[j] ? 0 : 1);
      row.push(Math.min(replaceCost, previousRow[j + 1]! + 1, row[j]! + 1));
    }
    previousRow = row;
  }
  return previousRow.at(-1)!;
}
