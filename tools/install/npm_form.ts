/**
 * Makes the npm form of one package.
 *
 * @module
 */

import { filesBelow } from "../files.ts";
import { deno, type Finished, type Package, root, run } from "../shell.ts";
import { widened } from "./widened_types.js";

interface NpmFields {
  readonly description?: string;
  readonly bin?: Readonly<Record<string, string>>;
  readonly engines?: Readonly<Record<string, string>>;
  readonly dependencies?: Readonly<Record<string, string>>;
  readonly peerDependencies?: Readonly<Record<string, string>>;
  readonly peerDependenciesMeta?: Readonly<Record<string, unknown>>;
}

/** A finished tarball. */
export interface Packed {
  readonly tarball: string;
  /** Its problems. */
  readonly problems: readonly string[];
}

/**
 * Packs into `.out/` what `deno pack` makes of a package, completed with what it leaves out: the
 * fields that npm readers expect, the core as a peer, and the license.
 */
export async function npmForm({ config, folder }: Package, scratch: string): Promise<Packed> {
  const { name, version } = config;
  const file = `${name.replace("@", "").replace("/", "-")}-${version}.tgz`;
  const tarball = `${root}.out/${file}`;
  const inside = `${scratch}/${file}.d`;
  const archive = `${inside}/${file}`;
  await Deno.mkdir(inside, { recursive: true });
  const cwd = `${root}${folder}`;
  must(
    "pack",
    await deno(["pack", "--allow-dirty", "--no-source-maps", "--output", archive], { cwd }),
  );
  // The names are relative, because GNU tar takes the `C:` of a Windows path for a host.
  must("unpack", await run("tar", ["xzf", file], { cwd: inside }));

  const path = `${inside}/package/package.json`;
  const packed = JSON.parse(await Deno.readTextFile(path));
  const npm: NpmFields = JSON.parse(await Deno.readTextFile(`${cwd}package.json`));
  const { description, engines } = npm;
  // From a git URL the root also holds the brokers and the command. Its dependencies, peers and program are theirs.
  const own: NpmFields = folder === "" ? {} : npm;
  const { dependencies = {}, peerDependencies, peerDependenciesMeta } = own;
  const fields = { description, engines, sideEffects: false, dependencies, peerDependencies };
  const programs = await programsOf(own, `${inside}/package`);
  const complete = { ...packed, ...fields, peerDependenciesMeta, ...programs };
  await Deno.writeTextFile(path, JSON.stringify(complete, null, 2) + "\n");
  await Deno.copyFile(`${root}LICENSE`, `${inside}/package/LICENSE`);
  for (const types of filesBelow(`${inside}/package`, ".d.ts")) {
    await Deno.writeTextFile(types, widened(await Deno.readTextFile(types)));
  }
  must("pack again", await run("tar", ["czf", file, "package"], { cwd: inside }));
  await Deno.copyFile(archive, tarball);

  const known = new Set([...Object.keys({ ...dependencies, ...peerDependencies }), name]);
  const problems = [...await importsOf(`${inside}/package`)]
    .filter((imported) => !known.has(imported))
    .map((imported) => `${name} imports ${imported}, which is none of its dependencies`);
  return { tarball, problems };
}

/** Makes the programs of a package executable, and returns the fields that name them. */
async function programsOf({ bin }: NpmFields, folder: string): Promise<object> {
  if (bin === undefined) return {};
  const files = Object.entries(bin).map(([name, file]) => [name, file.replace(/\.ts$/, ".js")]);
  // One program can have several names.
  const programs = [...new Set(files.map(([, file]) => file))];
  for (const file of programs) {
    const path = `${folder}/${file}`;
    const text = `#!/usr/bin/env node\n${await Deno.readTextFile(path)}`;
    await Deno.writeTextFile(path, text, { mode: 0o755 });
  }
  return { bin: Object.fromEntries(files), sideEffects: programs };
}

/** Names of the packages that the code and the types of a folder import. */
async function importsOf(folder: string): Promise<Set<string>> {
  const names = new Set<string>();
  for (const path of [...filesBelow(folder, ".js"), ...filesBelow(folder, ".d.ts")]) {
    const code = (await Deno.readTextFile(path)).replace(/\/\*[^]*?\*\//g, "");
    const found = code.matchAll(
      /\b(?:from|import)\s*\(?\s*["'](?!node:)((?:@[\w.-]+\/)?[\w-][\w.-]*)/g,
    );
    for (const [, name] of found) if (name !== undefined) names.add(name);
  }
  return names;
}

/** Ends the tool unless the program did its work. */
export function must(what: string, { code, output }: Finished): void {
  if (code !== 0) throw new Error(`Cannot ${what}: ${output}`);
}
