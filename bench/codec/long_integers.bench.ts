/**
 * Measures what one integer beyond 2^53 adds to the CPU time of publishing and of handling an
 * order. The baseline is the same order with a string as its id.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";
import { cpuRatio, cpuTimeUs } from "./cpu_ratio.ts";

const MESSAGES_PER_ROUND = { small: 500, large: 15 } as const;

type Stage = "publish" | "handle";

async function measure(stage: Stage, order: object, count: number): Promise<number> {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  let timeUs = await cpuTimeUs(count, () => bq.publish(URN, order));
  if (stage === "handle") {
    bq.handle(URN, () => {}, { bigint: true });
    timeUs = await cpuTimeUs(1, () => bq.consume({ waitMs: 0 }));
  }
  await bq.close();
  return timeUs;
}

console.log(`One long integer on ${platform}: CPU time / that with a string id`);
for (const stage of ["handle", "publish"] as const) {
  for (const size of ["small", "large"] as const) {
    const order = orderOf(1, ORDER_SIZES[size]);
    const count = MESSAGES_PER_ROUND[size];
    const ratio = await cpuRatio(
      () => measure(stage, order, count),
      () => measure(stage, { ...order, id: String(order["id"]) }, count),
    );
    report(`${stage} a ${size} order`, ratio);
  }
}
