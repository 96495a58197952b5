/**
 * The conformance suite that the SDKs share, for a test file.
 *
 * @module
 */

import { absent } from "../fixtures/brokers/broker.ts";
import { conformanceSuite } from "../fixtures/interop/conformance.ts";

let folder = "";
const isAbsent = await absent("the public conformance suite", async () => {
  folder = await conformanceSuite();
});

/** Its folder; empty when it is absent. */
export const PUBLIC_SUITE: string = folder;

/** Returns true when the suite is not there. A wrong `BQ_CONFORMANCE_DIR` is no skip: its tests fail. */
export function absentPublicSuite(): boolean {
  return isAbsent;
}
