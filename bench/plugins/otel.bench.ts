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
const MESSAGES_PER_ROUND = 5_000;
const ROUNDS = 15;
/** Uncounted rounds that let the JIT compiler optimize all the code involved. */
const WARM_UP_ROUNDS = 8;

/** Creates a client. Its `round` publishes and handles messages, and returns the µs per message. */
function createClient(usesOtel: boolean): { round(): Promise<number>; close(): Promise<void> } {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true, concurrency: 10 });
  if (usesOtel) bq.use(otel());
  bq.handle(URN, () => {});
  return {
    async round() {
      const startMs = performance.now();
      for (let n = 0; n < MESSAGES_PER_ROUND; n++) await bq.publish(URN, { order_id: n });
      await bq.consume({ waitMs: 0 });
      return (performance.now() - startMs) / MESSAGES_PER_ROUND * 1_000;
    },
    close: () => bq.close(),
  };
}

/** Alternates rounds with and without the plugin, and returns the median difference in µs. */
async function measureOverhead(): Promise<number> {
  const [plain, traced] = [createClient(false), createClient(true)];
  const overheadsMicros: number[] = [];
  for (let round = -WARM_UP_ROUNDS; round < ROUNDS; round++) {
    const plainMicros = await plain.round();
    const overheadMicros = await traced.round() - plainMicros;
    if (round >= 0) overheadsMicros.push(overheadMicros);
  }
  await plain.close();
  await traced.close();
  return median(overheadsMicros);
}

console.log(`Tracing on ${platform}`);
startTelemetry();
report("µs that otel() adds, with providers of the SDK", await measureOverhead());
