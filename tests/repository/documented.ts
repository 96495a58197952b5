/**
 * Reads documented defaults from the source: the `@default {value}` tag on each optional member of
 * an exported interface.
 *
 * @module
 */

import { readFileSync } from "node:fs";

/** Maps `Interface.member` to the text in the tag's braces, or to `null` if it has no tag. */
export function documentedDefaults(path: string): Map<string, string | null> {
  const source = readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");
  const defaults = new Map<string, string | null>();
  let interfaceName = "";
  let comment = "";
  for (const line of source.split("\n")) {
    interfaceName = /^export interface (\w+)/.exec(line)?.[1] ??
      (line === "}" ? "" : interfaceName);
    if (line.trim() === "/**" || line.trim().startsWith("/** ")) comment = "";
    comment += `${line.trim()}\n`;
    const member = /^ {2}readonly (\w+)\?:/.exec(line)?.[1];
    if (interfaceName === "" || member === undefined) continue;
    defaults.set(`${interfaceName}.${member}`, /@default \{(.*)\}\n/.exec(comment)?.[1] ?? null);
  }
  return defaults;
}
