/**
 * Prints how many bytes for each message reach V8's old generation, in a busy worker. The arguments
 * are the kind of worker (`plain`, `keyed`, `idempotent` or `jobs`), and what carries 24 KB for
 * each message (`payload` or `delivery`). Needs `--expose-gc`.
 *
 * Two things happen first, as they do in a real worker sooner or later: the first messages all
 * outlive a minor collection, and the worker goes through a full one.
 *
 * @module
 */

import process from "node:process";
import { getHeapSpaceStatistics } from "node:v8";
import { BabelQueue, type HandlerContext, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import type { KeyedMessage } from "@bq/core/types";
import { deliveryOf } from "../../../../runtime/api/context.ts";

declare const gc: (options?: { type: "minor" }) => void;

const URN = "urn:babel:orders:created";
const FIRST_COUNT = 200;
const WARM_UP_COUNT = 2_000;
const MEASURED_COUNT = 6_000;
/** Handlers copy it, because V8 could allocate their `new Array` in the old generation. */
const BALLAST = new Array(3_000).fill(0.5);

function oldGenerationBytes(): number {
  return getHeapSpaceStatistics().find((space) => space.space_name === "old_space")!
    .space_used_size;
}

const [kind, carrier] = process.argv.slice(2);
const bq = new BabelQueue(memory(), { companion: kind === "jobs", onEvent() {} });
if (kind === "idempotent") {
  bq.use(idempotent(new InMemoryStore(), { ttlMs: 60_000, key: (ctx) => ctx.messageId }));
}
const target = kind === "jobs" ? new Jobs(bq) : bq;
const concurrencyOf = (max: number) =>
  kind === "keyed" ? { max, key: ({ data }: KeyedMessage) => String(data.n), perKey: 1 } : max;

const firstOnesMayEnd = Promise.withResolvers<void>();
let handledCount = 0;
let [grownBytes, lastBytes] = [0, Infinity];
async function handle(data: object, ctx: HandlerContext) {
  Object.assign(carrier === "payload" ? data : deliveryOf(ctx)!, { ballast: BALLAST.slice() });
  if (++handledCount === FIRST_COUNT) {
    gc({ type: "minor" });
    firstOnesMayEnd.resolve();
  }
  if (handledCount === WARM_UP_COUNT) gc();
  if (handledCount >= WARM_UP_COUNT && handledCount % 100 === 0) {
    // Another full collection may shrink the old generation, so only increases count.
    grownBytes += Math.max(0, oldGenerationBytes() - lastBytes);
    lastBytes = oldGenerationBytes();
  }
  await firstOnesMayEnd.promise;
  // Handlers of unequal length overlap, so that the worker is never empty.
  for (let steps = handledCount % 50; steps > 0; steps--) await undefined;
}

if (target instanceof Jobs) target.handle(URN, handle);
else target.handle(URN, handle);
for (let n = 0; n < WARM_UP_COUNT + MEASURED_COUNT; n++) await target.publish(URN, { n });
await bq.consume({ concurrency: concurrencyOf(FIRST_COUNT), maxMessages: FIRST_COUNT });
await bq.consume({ concurrency: concurrencyOf(20) });
await bq.close();
if (handledCount !== WARM_UP_COUNT + MEASURED_COUNT) throw new Error(`Only ${handledCount} ran`);
console.log(String(grownBytes / MEASURED_COUNT));
