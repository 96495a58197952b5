/**
 * Converts the `?` placeholders in this library's statements to PostgreSQL's `$1`, `$2`, …
 *
 * @module
 */

/** Matches a `?`. It also matches quoted text and comments, so that a `?` in those is skipped. */
const PLACEHOLDER_OR_SKIPPED_TEXT = /'(?:[^']|'')*'|"(?:[^"]|"")*"|--[^\n]*|\/\*[^]*?\*\/|\?/g;

/** Bounds the cache, so that a program that generates statements cannot exhaust memory. */
const MAX_CACHED_STATEMENTS = 500;
const convertedStatements: Map<string, string> = new Map();

/** Replaces the `?` placeholders of a statement with `$1`, `$2`, … The result is cached. */
export function numberPlaceholders(sql: string): string {
  const cached = convertedStatements.get(sql);
  if (cached !== undefined) return cached;
  const result = splitAtPlaceholders(sql).reduce((text, part, index) => `${text}$${index}${part}`);
  if (convertedStatements.size >= MAX_CACHED_STATEMENTS) convertedStatements.clear();
  convertedStatements.set(sql, result);
  return result;
}

/** Splits a statement at its placeholders. For n placeholders it returns n + 1 parts. */
export function splitAtPlaceholders(sql: string): string[] {
  const offsets = [...sql.matchAll(PLACEHOLDER_OR_SKIPPED_TEXT)].filter(([token]) => token === "?")
    .map(({ index }) => index);
  return [-1, ...offsets].map((offset, index) => sql.slice(offset + 1, offsets[index]));
}
