/**
 * Measures leaks in a long-lived client. It calls each _verb_ (a client operation, such as
 * `publish`) many times, and reports the retained bytes and the listeners left on a signal that all
 * the calls share.
 *
 * @module
 */

import process from "node:process";
import type { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { bytes } from "../../fixtures/bytes.ts";
import { CountedAbort } from "../../fixtures/counted_abort.ts";
import { recordProgress } from "./progress.ts";

export const URN = "urn:babel:orders:created";

/** Calls before the first measurement, so that compiled code and caches do not count as leaks. */
const WARM_UP_CALLS = 10_000;

/** The memory and listeners that one verb leaked. */
export interface Left {
  readonly verb: string;
  readonly calls: number;
  /** Growth of heap and external memory. */
  readonly bytes: number;
  /** Listeners on the caller's own signal. */
  readonly listeners: number;
}

/** A client operation to measure. */
export interface Verb {
  readonly name: string;
  /** Performs the operation once. */
  readonly run: (signal: AbortSignal) => Promise<unknown>;
  /** The number of concurrent calls. The default is 500. */
  readonly atATime?: number;
}

/** Calls a verb `calls` times, in concurrent groups of `atATime`. */
async function repeat(verb: Verb, calls: number, signal: AbortSignal): Promise<void> {
  const { atATime = 500, run } = verb;
  for (let done = 0; done < calls; done += atATime) {
    await Promise.all(Array.from({ length: atATime }, () => run(signal)));
    recordProgress(verb.name);
  }
}

/**
 * Measures verbs one after the other, each after its own warm-up.
 *
 * @param verbs The verbs.
 * @param calls The number of measured calls of each verb.
 * @param settled Resolves when all the work that the calls started has finished.
 * @param warmUp Calls before the first measurement.
 */
export async function measure(
  verbs: readonly Verb[],
  calls: number,
  settled: () => Promise<unknown> = () => Promise.resolve(),
  warmUp: number = WARM_UP_CALLS,
): Promise<Left[]> {
  const leaks: Left[] = [];
  for (const verb of verbs) {
    const sharedAbort = new CountedAbort();
    await repeat(verb, warmUp, sharedAbort.signal);
    await settled();
    const before = await retainedBytes();
    await repeat(verb, calls, sharedAbort.signal);
    await settled();
    const bytes = await retainedBytes() - before;
    leaks.push({ verb: verb.name, calls, bytes, listeners: sharedAbort.listeners });
  }
  return leaks;
}

/** Returns the lowest total of heap and external memory over several garbage collections. */
export async function retainedBytes(): Promise<number> {
  const { Bun, gc } = globalThis as { Bun?: { gc(sync: boolean): void }; gc?: () => void };
  let least = Infinity;
  for (let i = 0; i < 6; i++) {
    // Let finalizers run between collections.
    await systemClock.sleep(20);
    if (Bun) Bun.gc(true);
    else gc?.();
    const { heapUsed, external } = process.memoryUsage();
    least = Math.min(least, heapUsed + external);
  }
  return least;
}

/** Returns the verbs that publish to `queue`. {@linkcode handleVerbs} handles their messages. */
export function verbsOf(bq: BabelQueue, queue: string): Verb[] {
  const body = bytes("no message");
  return [
    { name: "publish", run: (signal) => bq.publish(URN, {}, { queue, signal }) },
    {
      name: "publishMany",
      run: (signal) =>
        bq.publishMany([{ message: URN, data: {}, queue }, { message: URN, data: {}, queue }], {
          signal,
        }),
    },
    { name: "publishRaw", run: (signal) => bq.publishRaw(queue, body, { signal }) },
    { name: "retry", run: (signal) => bq.publish(URN, { fails: true }, { queue, signal }) },
    {
      name: "ctx.publish",
      run: (signal) => bq.publish(URN, { publishes: true }, { queue, signal }),
    },
  ];
}

/** Registers a handler that fails once or publishes again, as each message's data requests. */
export function handleVerbs(bq: BabelQueue, queue: string, longLivedSignal: AbortSignal): void {
  bq.handle(URN, async (data, ctx) => {
    // A retry or a publish replaces its message, so the size of the queue does not show this step.
    if (ctx.attempt === 1) recordProgress("a first attempt");
    if (data["fails"] && ctx.attempt === 1) throw new Error("once");
    if (data["publishes"]) await ctx.publish(URN, {}, { queue, signal: longLivedSignal });
  });
}
