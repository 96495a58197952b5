/**
 * Reads the supported versions of the brokers' clients. The root's manifest allows any, so that none blocks an install.
 *
 * @module
 */

import { packages, root } from "../shell.ts";

/** Returns the range of each client in its broker's manifest, by the client's name. */
export function clientRanges(): Record<string, string> {
  const ranges: Record<string, string> = {};
  for (const { folder } of packages().filter(({ folder }) => folder.includes("transports/"))) {
    const manifest = JSON.parse(Deno.readTextFileSync(`${root}${folder}package.json`));
    Object.assign(ranges, manifest.dependencies, manifest.peerDependencies);
  }
  delete ranges["@bq/core"];
  return ranges;
}
