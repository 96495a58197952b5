/**
 * Quotes the words of a command that the operator will paste into a shell.
 *
 * @module
 */

import { type FilterTerm, parseFilter } from "@bq/core/operations";
import { unicodeEscape } from "@bq/core/transport";
import process from "node:process";

/** Returns true where the shell may be cmd.exe or Windows PowerShell. */
export function isWindows(): boolean {
  return process.platform === "win32";
}

/** Returns a text as one word. If no form suits both shells of Windows, it uses PowerShell's. */
export function shellWord(text: string): string {
  if (/^(?!@)[\w./:@-]+$/.test(text)) return text;
  if (!isWindows()) return `'${text.replaceAll("'", "'\\''")}'`;
  const isLiteral = !/["“”„$`]|%.*%|\\$/.test(text);
  return isLiteral ? `"${text}"` : `'${text.replace(/['‘’‚‛]/g, "$&$&")}'`;
}

/** Returns a filter as one word. On Windows, the filter's own escapes hide what a shell would change. */
export function shellFilter(filter: string): string {
  return shellWord(isWindows() ? parseFilter(filter).terms.map(windowsTerm).join(" ") : filter);
}

function windowsTerm({ negated, field, path, operator, values }: FilterTerm): string {
  const sign = negated ? "-" : "";
  if (field === "text") return sign + quoted(values[0]!);
  const name = [field, ...path.map(quoted)].join(".");
  return sign + name + operator + values.map(quoted).join(",");
}

function quoted(value: string): string {
  return `'${value.replace(/['"“”„$`%!^&|\\]/g, unicodeEscape)}'`;
}
