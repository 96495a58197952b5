/**
 * Builds the npm tarball of one package, for `pack.ts`.
 *
 * @module
 */

import { filesBelow } from "../files.ts";
import { deno, type Finished, type Package, root, run } from "../shell.ts";
import { widened } from "./widened_types.js";

interface ManifestFields {
  readonly description?: string;
  readonly bin?: Readonly<Record<string, string>>;
  readonly engines?: Readonly<Record<string, string>>;
  readonly dependencies?: Readonly<Record<string, string>>;
  readonly peerDependencies?: Readonly<Record<string, string>>;
  readonly peerDependenciesMeta?: Readonly<Record<string, unknown>>;
}

export interface Packed {
  /** The tarball's absolute path. */
  readonly tarball: string;
  /** One entry for each package that the tarball imports but does not declare as a dependency. */
  readonly problems: readonly string[];
}

/**
 * Writes a package's tarball to `.out/`. It runs `deno pack`, unpacks the result in `scratch`, adds
 * what is missing, joins the modules, and packs it again. The additions are the manifest fields that
 * npm users expect, the core as a peer dependency, the license, and types adapted to older
 * TypeScript versions.
 */
export async function npmForm(pkg: Package, scratch: string): Promise<Packed> {
  const { config: { name, version }, folder } = pkg;
  const tarballName = `${name.replace("@", "").replace("/", "-")}-${version}.tgz`;
  const tarball = `${root}.out/${tarballName}`;
  const workFolder = `${scratch}/${tarballName}.d`;
  const workTarball = `${workFolder}/${tarballName}`;
  await Deno.mkdir(workFolder, { recursive: true });
  const cwd = `${root}${folder}`;
  must(
    "pack",
    await deno(["pack", "--allow-dirty", "--no-source-maps", "--output", workTarball], { cwd }),
  );
  // Use relative paths, because GNU tar mistakes the `C:` of a Windows path for a host name.
  must("unpack", await run("tar", ["xzf", tarballName], { cwd: workFolder }));
  await joinModules(pkg, `${workFolder}/package`);

  const manifestPath = `${workFolder}/package/package.json`;
  const packedManifest = JSON.parse(await Deno.readTextFile(manifestPath));
  const sourceManifest: ManifestFields = JSON.parse(await Deno.readTextFile(`${cwd}package.json`));
  const { description, engines } = sourceManifest;
  // For installs from a git URL, the root manifest also lists the dependencies, peers and `bin` of
  // the brokers and the CLI. The core's tarball must not inherit them.
  const keptFields: ManifestFields = folder === "" ? {} : sourceManifest;
  const { dependencies = {}, peerDependencies, peerDependenciesMeta } = keptFields;
  const addedFields = { description, engines, sideEffects: false, dependencies, peerDependencies };
  const binFields = await prepareExecutables(keptFields, `${workFolder}/package`);
  const finalManifest = { ...packedManifest, ...addedFields, peerDependenciesMeta, ...binFields };
  await Deno.writeTextFile(manifestPath, JSON.stringify(finalManifest, null, 2) + "\n");
  await Deno.copyFile(`${root}LICENSE`, `${workFolder}/package/LICENSE`);
  for (const typesPath of filesBelow(`${workFolder}/package`, ".d.ts")) {
    await Deno.writeTextFile(typesPath, widened(await Deno.readTextFile(typesPath)));
  }
  must("pack again", await run("tar", ["czf", tarballName, "package"], { cwd: workFolder }));
  await Deno.copyFile(workTarball, tarball);

  const declared = new Set([...Object.keys({ ...dependencies, ...peerDependencies }), name]);
  const problems = [...await findImportedPackages(`${workFolder}/package`)]
    .filter((imported) => !declared.has(imported))
    .map((imported) => `${name} imports ${imported}, which is none of its dependencies`);
  return { tarball, problems };
}

/** Runs Rolldown in a child process, because a native addon needs more permissions than tools have. */
async function joinModules({ config, folder, entries }: Package, unpacked: string): Promise<void> {
  const exports = Object.fromEntries(
    entries.map(([subpath, path]) => [subpath, path.slice(folder.length)]),
  );
  const args = [unpacked, JSON.stringify({ name: config.name, exports })];
  must("join the modules", await deno(["run", "-A", "tools/install/joined_modules.js", ...args]));
}

/** Adds a shebang to a package's executables, and returns the manifest fields that declare them. */
async function prepareExecutables({ bin }: ManifestFields, folder: string): Promise<object> {
  if (bin === undefined) return {};
  const bins = Object.entries(bin).map(([name, file]) => [name, file.replace(/\.ts$/, ".js")]);
  // Several `bin` names can share one file, which must get only one shebang.
  const executables = [...new Set(bins.map(([, file]) => file))];
  for (const file of executables) {
    const path = `${folder}/${file}`;
    const text = `#!/usr/bin/env node\n${await Deno.readTextFile(path)}`;
    await Deno.writeTextFile(path, text, { mode: 0o755 });
  }
  return { bin: Object.fromEntries(bins), sideEffects: executables };
}

/** Returns the names of the packages imported by a folder's `.js` and `.d.ts` files. */
async function findImportedPackages(folder: string): Promise<Set<string>> {
  const names = new Set<string>();
  for (const path of [...filesBelow(folder, ".js"), ...filesBelow(folder, ".d.ts")]) {
    const code = (await Deno.readTextFile(path)).replace(/\/\*[^]*?\*\//g, "");
    // Specifiers have double quotes. Single quotes occur in messages, as in "import from 'zod'".
    const matches = code.matchAll(
      /\b(?:from|import)\s*\(?\s*"(?!node:)((?:@[\w.-]+\/)?[\w-][\w.-]*)/g,
    );
    for (const [, name] of matches) if (name !== undefined) names.add(name);
  }
  return names;
}

/** Throws "Cannot <action>", with the program's output, unless the program exited with code 0. */
export function must(action: string, { code, output }: Finished): void {
  if (code !== 0) throw new Error(`Cannot ${action}: ${output}`);
}
