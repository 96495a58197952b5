/**
 * Measures the time that `otel()` adds to a message that is published and handled on memory, with
 * providers of the SDK that record everything.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { otel } from "@bq/core/otel";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { startTelemetry } from "./telemetry.ts";

const URN = "urn:babel:orders:created";
const MESSAGES = 5_000;
const ROUNDS = 15;
/** Rounds until the compilers have seen all of it. */
const WARM_ROUNDS = 8;

/** A client, and how long it takes to publish and handle one message, in microseconds. */
function client(plugged: boolean): { round(): Promise<number>; close(): Promise<void> } {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true, concurrency: 10 });
  if (plugged) bq.use(otel());
  bq.handle(URN, () => {});
  return {
    async round() {
      const start = performance.now();
      for (let n = 0; n < MESSAGES; n++) await bq.publish(URN, { order_id: n });
      await bq.consume({ waitMs: 0 });
      return (performance.now() - start) / MESSAGES * 1_000;
    },
    close: () => bq.close(),
  };
}

/**
 * Returns the time that the plugin adds to a message, in microseconds: the median of rounds in
 * turn.
 */
async function added(): Promise<number> {
  const [bare, plugged] = [client(false), client(true)];
  const differences: number[] = [];
  for (let round = -WARM_ROUNDS; round < ROUNDS; round++) {
    const base = await bare.round();
    const difference = await plugged.round() - base;
    if (round >= 0) differences.push(difference);
  }
  await bare.close();
  await plugged.close();
  return median(differences);
}

console.log(`Tracing on ${platform}`);
startTelemetry();
report("µs that otel() adds, with providers of the SDK", await added());
