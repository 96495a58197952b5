/**
 * Generates the `scripts.ts` files, which hold the Lua scripts for Redis and their SHA-1
 * digests. Run it with `deno task lua`. With `--check`, it writes nothing, and fails if a file is
 * out of date.
 *
 * A line `--@include name.lua` is replaced by that file. Files in `parts/` are used only as
 * includes. Comment lines and indentation are stripped, because Redis would otherwise store them
 * and include them in the digest that identifies the script.
 *
 * It refuses a script that calls `gmatch` outside the head of a `for`. See `lua_gmatch.ts`.
 *
 * @module
 */

import { findLooseGmatches } from "./lua_gmatch.ts";
import { report, root } from "./shell.ts";

/**
 * Each folder gets its own `scripts.ts`, so that a program without a companion store does not
 * bundle the companion's scripts. `client` is the path from which `scripts.ts` imports `Script`.
 */
const FOLDERS = [
  { path: "transports/redis/lua/", client: "../client.ts" },
  { path: "transports/redis/companion/lua/", client: "../../client.ts" },
  { path: "features/rate_limit/lua/", client: "./types.ts" },
];

const problems: string[] = [];
let scriptCount = 0;
for (const { path, client } of FOLDERS) {
  const folder = root + path;
  const names = [...Deno.readDirSync(folder)]
    .map((entry) => entry.name)
    .filter((name) => name.endsWith(".lua"))
    .sort();
  scriptCount += names.length;
  const gmatchProblems = names.flatMap((name) =>
    findLooseGmatches(readStrippedScript(folder, name)).map((line) =>
      `${path}${name} calls gmatch outside the head of a 'for', which fails on gopher-lua: ` +
      `rewrite "${line}" as "for … in string.gmatch(…) do"`
    )
  );
  problems.push(...gmatchProblems);
  if (gmatchProblems.length > 0) continue;
  const target = `${folder}scripts.ts`;
  const text = await generateModule(folder, names, client);
  if (!Deno.args.includes("--check")) await Deno.writeTextFile(target, text);
  else if (await Deno.readTextFile(target) !== text) {
    problems.push(`${path}scripts.ts differs from lua/*.lua: run 'deno task lua'`);
  }
}
report(problems, `${scriptCount} scripts`);

async function generateModule(
  folder: string,
  fileNames: readonly string[],
  clientPath: string,
): Promise<string> {
  const scripts = await Promise.all(fileNames.map(async (name) => {
    const source = readStrippedScript(folder, name);
    return `/** ${readSummary(folder, name)} See ${name}. */
export const ${constantName(name)}: Script = {
  name: "${name.replace(/\.lua$/, "")}",
  sha: "${await sha1(source)}",
${formatSourceProperty(source)}
};
`;
  }));
  return `/**
 * The Lua scripts with their SHA-1. \`deno task lua\` generates this file: edit the *.lua files.
 *
 * @module
 */

import type { Script } from "${clientPath}";

${scripts.join("\n")}`;
}

/** Formats the `source` property, wrapped the way `deno fmt` would wrap it. */
function formatSourceProperty(source: string): string {
  const line = `  source: ${JSON.stringify(source)},`;
  return line.length <= 100 ? line : line.replace("source: ", "source:\n    ");
}

/** Reads a script, expands its includes, and strips comment lines, blank lines and indentation. */
function readStrippedScript(folder: string, name: string): string {
  return Deno.readTextFileSync(folder + name).split("\n").flatMap((line) => {
    const include = /^\s*--@include (\S+)$/.exec(line)?.[1];
    if (include !== undefined) return [readStrippedScript(folder, include)];
    const code = line.trim();
    return code === "" || code.startsWith("--") ? [] : [code];
  }).join("\n");
}

/** Returns the first sentence of a script's header comment, or the file's name if there is none. */
function readSummary(folder: string, name: string): string {
  const header = Deno.readTextFileSync(folder + name).replaceAll(/\n-- /g, " ");
  return /^-- ([\s\S]*?\.)(?:\s|$)/.exec(header)?.[1] ?? name;
}

function constantName(name: string): string {
  return name.replace(/\.lua$/, "").toUpperCase();
}

async function sha1(source: string): Promise<string> {
  const digest = await crypto.subtle.digest("SHA-1", new TextEncoder().encode(source));
  return Array.from(new Uint8Array(digest), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
