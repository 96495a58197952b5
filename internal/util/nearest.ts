/**
 * Finds the name that a slip of the hand was meant to be.
 *
 * @module
 */

/** Returns the most similar other name; undefined when none is near. */
export function nearest(name: string, names: Iterable<string>): string | undefined {
  const limit = Math.min(3, Math.ceil(name.length / 3));
  let best: { readonly other: string; readonly distance: number } | undefined;
  for (const other of names) {
    if (other === name || Math.abs(other.length - name.length) > limit) continue;
    const distance = distanceOf(name.toLowerCase(), other.toLowerCase());
    if (distance < (best?.distance ?? limit + 1)) best = { other, distance };
  }
  return best?.other;
}

/** The number of characters to add, remove or replace. */
function distanceOf(one: string, other: string): number {
  let above = Array.from({ length: other.length + 1 }, (_, at) => at);
  for (let line = 0; line < one.length; line++) {
    const row = [line + 1];
    for (let at = 0; at < other.length; at++) {
      const replaced = above[at]! + (one[line] === other[at] ? 0 : 1);
      row.push(Math.min(replaced, above[at + 1]! + 1, row[at]! + 1));
    }
    above = row;
  }
  return above.at(-1)!;
}
