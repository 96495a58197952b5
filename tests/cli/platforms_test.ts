/**
 * Tests `cli/bin.ts` as a Bun process and as a Node process. The tests are in `processes.ts`.
 *
 * @module
 * @level long
 */

import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { absentPlatforms } from "../fixtures/harness.ts";
import { processTests } from "./processes.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

for (const platform of ["bun", "node"] as const) {
  processTests(platform, broker, ignore || absentPlatforms(platform));
}
