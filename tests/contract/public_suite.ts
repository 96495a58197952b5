/**
 * Finds the conformance suite that the SDKs share. It is no part of this repository, so no run requires it.
 *
 * @module
 */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { environment, skip } from "../fixtures/harness.ts";

const named = environment("BQ_CONFORMANCE_DIR");

/** Its folder: `BQ_CONFORMANCE_DIR`, else `../shared/conformance` beside the repository. */
export const PUBLIC_SUITE: string = resolve(
  named || fileURLToPath(new URL("../../../shared/conformance", import.meta.url)),
);

/** Returns true, and says so, when the suite is not there. A wrong name is no skip: its tests fail. */
export function absentPublicSuite(): boolean {
  if (named || existsSync(resolve(PUBLIC_SUITE, "manifest.json"))) return false;
  return skip(
    "the public conformance suite",
    "set BQ_CONFORMANCE_DIR to its folder; the project's own vectors run in any case",
  );
}
