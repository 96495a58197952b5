/**
 * Measures the time that the `otel()` plugin adds to publishing and handling one message. The
 * transport is in memory, and the OpenTelemetry SDK's providers record everything.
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
/** Uncounted rounds that let the JIT compiler optimize all the code involved. */
const WARM_UP_ROUNDS = 8;

/** Creates a client whose `round` returns the microseconds to publish and handle one message. */
function createClient(usesOtel: boolean): { round(): Promise<number>; close(): Promise<void> } {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true, concurrency: 10 });
  if (usesOtel) bq.use(otel());
  bq.handle(URN, () => {});
  return {
    async round() {
      const startMs = performance.now();
      for (let n = 0; n < MESSAGES; n++) await bq.publish(URN, { order_id: n });
      await bq.consume({ waitMs: 0 });
      return (performance.now() - startMs) / MESSAGES * 1_000;
    },
    close: () => bq.close(),
  };
}

/** Alternates rounds with and without the plugin, and returns the median difference in µs. */
async function measureOverhead(): Promise<number> {
  const [plain, traced] = [createClient(false), createClient(true)];
  const differences: number[] = [];
  for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
    const plainMicros = await plain.round();
    const difference = await traced.round() - plainMicros;
    if (round >= 0) differences.push(difference);
  }
  await plain.close();
  await traced.close();
  return median(differences);
}

console.log(`Tracing on ${platform}`);
startTelemetry();
report("µs that otel() adds, with providers of the SDK", await measureOverhead());
