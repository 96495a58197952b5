/**
 * Writes the Lua scripts of the Redis transport as TypeScript, each with its SHA-1. With `--check`
 * nothing is written, and a difference is an error.
 *
 * A line `--@include name.lua` stands for that file; the files in `parts/` are only included.
 * Comments and indentation stay behind, since a server compares and stores the bare text.
 *
 * @module
 */

import { report, root } from "./shell.ts";

const folder = `${root}transports/redis/lua/`;

const names = [...Deno.readDirSync(folder)]
  .map((entry) => entry.name)
  .filter((name) => name.endsWith(".lua"))
  .sort();

const target = `${folder}scripts.ts`;
const text = await generated(names);
const problems: string[] = [];
if (!Deno.args.includes("--check")) await Deno.writeTextFile(target, text);
else if (await Deno.readTextFile(target) !== text) {
  problems.push("transports/redis/lua/scripts.ts differs from lua/*.lua: run 'deno task lua'");
}
report(problems, `${names.length} scripts`);

async function generated(sources: readonly string[]): Promise<string> {
  const scripts = await Promise.all(sources.map(async (name) => {
    const source = bare(name);
    return `/** ${purpose(name)} See ${name}. */
export const ${constant(name)}: Script = {
  name: "${name.replace(/\.lua$/, "")}",
  sha: "${await sha1(source)}",
  source:
    ${JSON.stringify(source)},
};
`;
  }));
  return `/**
 * The Lua scripts with their SHA-1. \`deno task lua\` generates this file: edit the *.lua files.
 *
 * @module
 */

import type { Script } from "../client.ts";

${scripts.join("\n")}`;
}

/** A script without comments and indentation, its includes in place. */
function bare(name: string): string {
  return Deno.readTextFileSync(folder + name).split("\n").flatMap((line) => {
    const include = /^--@include (\S+)$/.exec(line)?.[1];
    if (include !== undefined) return [bare(include)];
    const code = line.trim();
    return code === "" || code.startsWith("--") ? [] : [code];
  }).join("\n");
}

/** The first sentence of a script's header. */
function purpose(name: string): string {
  const header = Deno.readTextFileSync(folder + name).replaceAll(/\n-- /g, " ");
  return /^-- ([\s\S]*?\.)(?:\s|$)/.exec(header)?.[1] ?? name;
}

function constant(name: string): string {
  return name.replace(/\.lua$/, "").toUpperCase();
}

async function sha1(source: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-1", new TextEncoder().encode(source));
  return Array.from(new Uint8Array(digest), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
