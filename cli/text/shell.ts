/**
 * Quotes the arguments of suggested commands, so that the user can paste them into a shell.
 *
 * @module
 */

import { type FilterTerm, parseFilter } from "@bq/core/operations";
import { unicodeEscape } from "@bq/core/transport";
import process from "node:process";

/** Returns true on Windows, where the shell may be cmd.exe or Windows PowerShell. */
export function isWindows(): boolean {
  return process.platform === "win32";
}

/**
 * Quotes text as one shell argument. On Windows it uses double quotes if they work in both cmd.exe
 * and PowerShell, and otherwise PowerShell's single quotes.
 */
export function shellWord(text: string): string {
  // Plain words need no quotes, but a leading `@` is special in PowerShell.
  if (/^(?!@)[\w./:@-]+$/.test(text)) return text;
  if (!isWindows()) return `'${text.replaceAll("'", "'\\''")}'`;
  const isSafeInDoubleQuotes = !/["“”„$`]|%.*%|\\$/.test(text);
  return isSafeInDoubleQuotes ? `"${text}"` : `'${text.replace(/['‘’‚‛]/g, "$&$&")}'`;
}

/**
 * Quotes a `--where` filter as one shell argument. On Windows, it first replaces the shell's
 * special characters in values with Unicode escapes, which the filter parser decodes again.
 */
export function shellFilter(filter: string): string {
  return shellWord(isWindows() ? parseFilter(filter).terms.map(toWindowsTerm).join(" ") : filter);
}

/** Rebuilds one term of a filter with its values escaped. A `text` term has no field name. */
function toWindowsTerm({ negated, field, path, operator, values }: FilterTerm): string {
  const negation = negated ? "-" : "";
  if (field === "text") return negation + quoteAndEscape(values[0]!);
  const name = [field, ...path.map(quoteAndEscape)].join(".");
  return negation + name + operator + values.map(quoteAndEscape).join(",");
}

function quoteAndEscape(value: string): string {
  return `'${value.replace(/['"“”„$`%!^&|\\]/g, unicodeEscape)}'`;
}
