/**
 * Lists files recursively, for the repository's tools and tests.
 *
 * @module
 */

import { type Package, root } from "./shell.ts";

/** Subfolders with these names are skipped at any depth. */
const IGNORED_FOLDERS: readonly string[] = ["node_modules", ".git", ".out", "coverage"];

/**
 * Returns the files under `folder` whose names end in `suffix`, sorted. `folder` and the results
 * are relative to the repository's root, which is `""`. A missing folder has no files.
 */
export function filesIn(folder: string, suffix: string): string[] {
  const absoluteFolder = folder === "" ? root.slice(0, -1) : root + folder;
  return filesBelow(absoluteFolder, suffix).map((path) => path.slice(root.length));
}

/** Like {@linkcode filesIn}, but takes and returns absolute paths, so any folder can be listed. */
export function filesBelow(folder: string, suffix: string): string[] {
  let entries: Deno.DirEntry[];
  try {
    entries = [...Deno.readDirSync(folder)];
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
  return entries.flatMap((entry) => {
    const path = `${folder}/${entry.name}`;
    if (entry.isDirectory) {
      return IGNORED_FOLDERS.includes(entry.name) ? [] : filesBelow(path, suffix);
    }
    return entry.name.endsWith(suffix) ? [path] : [];
  }).sort();
}

/** Returns the TypeScript files that a package publishes, relative to the repository's root. */
export function publishedFiles({ config, folder }: Package): string[] {
  // If a workspace member has no `publish.include`, the entry `""` selects its whole folder.
  const included = (config.publish?.include ?? [""]).map((entry) => folder + entry);
  return included
    .flatMap((path) => path.endsWith("/") ? filesIn(path.slice(0, -1), ".ts") : [path])
    .filter((path) => path.endsWith(".ts"));
}
