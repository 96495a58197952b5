/**
 * Prints how many bytes for each message reach V8's old generation, in a busy worker that has been
 * through a full garbage collection. Each delivery carries 8 KB. Needs `--expose-gc`.
 *
 * @module
 */

import { getHeapSpaceStatistics } from "node:v8";
import { BabelQueue, memory } from "@bq/core";
import { deliveryOf } from "../../../../runtime/api/context.ts";

declare const gc: () => void;

const URN = "urn:babel:orders:created";
const WARM_UP_COUNT = 3_000;
const MEASURED_COUNT = 10_000;

function oldGenerationBytes(): number {
  return getHeapSpaceStatistics().find((space) => space.space_name === "old_space")!
    .space_used_size;
}

const bq = new BabelQueue(memory(), { onEvent() {} });
for (let n = 0; n < WARM_UP_COUNT + MEASURED_COUNT; n++) await bq.publish(URN, { n });

let handledCount = 0;
let [grownBytes, lastBytes] = [0, Infinity];
bq.handle(URN, async (_, ctx) => {
  Object.assign(deliveryOf(ctx)!, { ballast: new Array(1_000).fill(0.5) });
  if (++handledCount === WARM_UP_COUNT) gc();
  if (handledCount >= WARM_UP_COUNT && handledCount % 100 === 0) {
    // Another full collection may shrink the old generation, so only increases count.
    grownBytes += Math.max(0, oldGenerationBytes() - lastBytes);
    lastBytes = oldGenerationBytes();
  }
  // Handlers of unequal length overlap, so that the worker is never empty.
  for (let steps = handledCount % 50; steps > 0; steps--) await undefined;
});
await bq.consume({ concurrency: 20 });
await bq.close();
console.log(String(grownBytes / MEASURED_COUNT));
