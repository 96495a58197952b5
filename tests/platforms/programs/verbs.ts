/**
 * Calls each verb of one long-lived client very often and says what each leaves behind: bytes
 * retained, and listeners on a signal that lives as long as the client.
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

/** Calls before the first measurement: what they leave is the platform's compiled code and its caches. */
const WARM_UP = 10_000;

/** The memory and listeners that one verb leaked. */
export interface Left {
  readonly verb: string;
  readonly calls: number;
  /** Growth of the heap and of what it holds outside. */
  readonly bytes: number;
  /** Listeners on the caller's own signal. */
  readonly listeners: number;
}

/** A verb of a client. */
export interface Verb {
  readonly name: string;
  /** One call. */
  readonly run: (signal: AbortSignal) => Promise<unknown>;
  /** Calls at a time. */
  readonly atATime?: number;
}

/** Calls a verb so often, `atATime` at a time. */
async function repeat(verb: Verb, calls: number, signal: AbortSignal): Promise<void> {
  const { atATime = 500, run } = verb;
  for (let done = 0; done < calls; done += atATime) {
    await Promise.all(Array.from({ length: atATime }, () => run(signal)));
    recordProgress(verb.name);
  }
}

/**
 * Measures verbs one after the other: some calls to warm up, then all of them.
 *
 * @param verbs The verbs.
 * @param calls How often each is called.
 * @param settled Resolves when nothing of the calls is under way any more.
 * @param warmUp Calls before the first measurement.
 */
export async function measure(
  verbs: readonly Verb[],
  calls: number,
  settled: () => Promise<unknown> = () => Promise.resolve(),
  warmUp: number = WARM_UP,
): Promise<Left[]> {
  const left: Left[] = [];
  for (const verb of verbs) {
    const long = new CountedAbort();
    await repeat(verb, warmUp, long.signal);
    await settled();
    const before = await retainedBytes();
    await repeat(verb, calls, long.signal);
    await settled();
    const bytes = await retainedBytes() - before;
    left.push({ verb: verb.name, calls, bytes, listeners: long.listeners });
  }
  return left;
}

/** The heap, and what it holds outside, after a collection. */
export async function retainedBytes(): Promise<number> {
  const { Bun, gc } = globalThis as { Bun?: { gc(sync: boolean): void }; gc?: () => void };
  let least = Infinity;
  for (let i = 0; i < 6; i++) {
    // The interval between collections: finalizers run in it.
    await systemClock.sleep(20);
    if (Bun) Bun.gc(true);
    else gc?.();
    const { heapUsed, external } = process.memoryUsage();
    least = Math.min(least, heapUsed + external);
  }
  return least;
}

/** The verbs of a client whose queue `work` is worked on by a handler that does as the message says. */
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

/** Handles what `verbsOf` publishes. */
export function handleVerbs(bq: BabelQueue, queue: string, long: AbortSignal): void {
  bq.handle(URN, async (data, ctx) => {
    // A retry or a publish replaces its message, so the size of the queue does not show this step.
    if (ctx.attempt === 1) recordProgress("a first attempt");
    if (data["fails"] && ctx.attempt === 1) throw new Error("once");
    if (data["publishes"]) await ctx.publish(URN, {}, { queue, signal: long });
  });
}
