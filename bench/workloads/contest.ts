/**
 * What each broker brings to the comparison, and the parts that several of them share.
 *
 * @module
 */

import { BabelQueue, type Transport } from "@bq/core";
import { items } from "../support/broker_ours.ts";
import { URN } from "../support/load.ts";
import type { Workload } from "./meter.ts";

/** One round of one side. */
export interface Round extends Workload {
  handle(): Promise<void>;
  /** Resolves after the last message. */
  readonly done: Promise<unknown>;
}

/** A running broker. Each side fills a queue, works it off at a distance, and disconnects. */
export interface Contest {
  /** A bound of the messages in a round, for a slow emulator. */
  readonly maxCount?: number;
  /** Workloads to measure after those of every broker. */
  readonly extraWorkloads?: readonly Workload[];
  ours(round: Round): Promise<void>;
  usual(round: Round): Promise<void>;
  stop(): Promise<void>;
}

/** The unacknowledged messages of a client to which the broker pushes: five for each of 50 handlers. */
export const PREFETCH = 250;

/** Fills a queue, and returns its name. */
export async function filled(
  transport: Transport,
  count: number,
  queue: string = `bench-${crypto.randomUUID()}`,
): Promise<string> {
  const bq = new BabelQueue(transport, { queue, onEvent() {} });
  for (const page of items(count, 500)) await bq.publishMany(page);
  await bq.close();
  return queue;
}

/** Runs the worker of this library with default options, but for the number of handlers. */
export async function workOff(transport: Transport, queue: string, round: Round): Promise<void> {
  const bq = new BabelQueue(transport, { queue, deadLetter: true, onEvent() {} });
  bq.handle(URN, round.handle);
  await Promise.race([round.done, bq.run({ concurrency: round.handlers })]);
  await bq.close();
}

/** Returns the handler behind a limit, for a client that has none. A slot does not wait for an acknowledgement. */
export function limited({ handle, handlers }: Round): () => Promise<void> {
  const waiting: (() => void)[] = [];
  let free = handlers;
  return async () => {
    if (free-- <= 0) await new Promise<void>((resolve) => waiting.push(resolve));
    await handle();
    free++;
    waiting.shift()?.();
  };
}
