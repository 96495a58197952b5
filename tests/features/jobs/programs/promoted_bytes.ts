/**
 * Prints how many of the 40,000 bytes that each job holds on its context reach V8's old generation.
 * It needs `--expose-gc`.
 *
 * @module
 */

import v8 from "node:v8";
import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { fakeClock } from "@bq/core/testing";

const URN = "urn:babel:users:export";
const JOB_COUNT = 100;
const { gc } = globalThis as unknown as { gc(options: { type: "minor" }): void };

/** An object that survives two minor collections moves to the old generation. */
function measureOldBytes(): number {
  for (let count = 0; count < 3; count++) gc({ type: "minor" });
  const spaces = v8.getHeapSpaceStatistics();
  return spaces.find(({ space_name }) => space_name === "old_space")!.space_used_size;
}

// On a fake clock, the poll that the jobs share stays pending.
const bq = new BabelQueue(memory(), { clock: fakeClock(), companion: true, onEvent() {} });
const jobs = new Jobs(bq).handle(URN, (_, ctx) => {
  Object.assign(ctx, { rows: new Array(5_000).fill(0.5) });
});

let growthBytes = 0;
// The first round only loads and compiles the code.
for (let round = 0; round < 2; round++) {
  for (let n = 0; n < JOB_COUNT; n++) await jobs.publish(URN, { n });
  const bytesBefore = measureOldBytes();
  const { handled } = await bq.consume({ waitMs: 0 });
  if (handled !== JOB_COUNT) throw new Error(`Only ${handled} jobs ran`);
  growthBytes = measureOldBytes() - bytesBefore;
}
await bq.close();
console.log(growthBytes / JOB_COUNT);
