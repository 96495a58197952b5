/**
 * Locates the conformance suite that all BabelQueue SDKs share, for tests that read its cases.
 *
 * @module
 */

import { absent } from "../fixtures/brokers/broker.ts";
import { conformanceSuite } from "../fixtures/interop/conformance.ts";

let folder = "";
const isAbsent = await absent("the public conformance suite", async () => {
  folder = await conformanceSuite();
});

/** The suite's folder, or `""` if the suite is absent. */
export const PUBLIC_SUITE: string = folder;

/**
 * Returns true if the suite is absent, so that its tests should be skipped. A wrong
 * `BQ_CONFORMANCE_DIR` makes the tests fail instead.
 */
export function absentPublicSuite(): boolean {
  return isAbsent;
}
