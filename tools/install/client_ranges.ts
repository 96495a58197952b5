/**
 * Reads the supported versions of the broker client libraries from each transport's `package.json`.
 * The root `package.json` accepts any version, so that a version conflict never blocks an install.
 *
 * @module
 */

import { packages, root } from "../shell.ts";

/** Returns each client's supported version range, by package name. */
export function clientRanges(): Record<string, string> {
  const ranges: Record<string, string> = {};
  for (const { folder } of packages().filter(({ folder }) => folder.includes("transports/"))) {
    const manifest = JSON.parse(Deno.readTextFileSync(`${root}${folder}package.json`));
    Object.assign(ranges, manifest.dependencies, manifest.peerDependencies);
  }
  delete ranges["@bq/core"];
  return ranges;
}
