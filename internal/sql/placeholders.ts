/**
 * Converts the `?` placeholders in this library's statements to PostgreSQL's `$1`, `$2`, …
 *
 * @module
 */

/** Matches a `?`. It also matches quoted text and comments, so that a `?` in those is skipped. */
const TOKENS = /'(?:[^']|'')*'|"(?:[^"]|"")*"|--[^\n]*|\/\*[^]*?\*\/|\?/g;

/** Most programs have few statements, but one that generates them must not exhaust memory. */
const MAX_CACHED_STATEMENTS = 500;
const cache: Map<string, string> = new Map();

/** Replaces the `?` placeholders of a statement with `$1`, `$2`, … The result is cached. */
export function numbered(sql: string): string {
  const cached = cache.get(sql);
  if (cached !== undefined) return cached;
  const result = splitAtPlaceholders(sql).reduce((text, part, index) => `${text}$${index}${part}`);
  if (cache.size >= MAX_CACHED_STATEMENTS) cache.clear();
  cache.set(sql, result);
  return result;
}

/** Splits a statement at its placeholders. For n placeholders it returns n + 1 parts. */
export function splitAtPlaceholders(sql: string): string[] {
  const offsets = [...sql.matchAll(TOKENS)].filter(([token]) => token === "?").map(({ index }) =>
    index
  );
  return [-1, ...offsets].map((offset, index) => sql.slice(offset + 1, offsets[index]));
}
