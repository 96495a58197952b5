/**
 * Defines what each broker must provide to `workloads.bench.ts`, and helpers that the brokers
 * share. A _contest_ has two _sides_: this library's worker, and the client commonly used with the
 * broker (the _usual client_).
 *
 * @module
 */

import { BabelQueue, type Transport } from "@bq/core";
import { items } from "../support/broker_ours.ts";
import { URN } from "../support/load.ts";
import type { Workload } from "./meter.ts";

/** One run of a workload by one side. */
export interface Round extends Workload {
  /** The instrumented handler. A side must call it once per message. */
  handle(): Promise<void>;
  /** Resolves when the last message has been handled. */
  readonly done: Promise<unknown>;
}

/**
 * A running broker and its two sides. In a round, a side gets a filled queue, drains it through a
 * proxy that adds latency, and disconnects.
 */
export interface Contest {
  /** Caps the number of messages per round, for a slow emulator. */
  readonly maxCount?: number;
  /** Workloads for this broker only, which run after the common workloads. */
  readonly extraWorkloads?: readonly Workload[];
  /** Runs a round with this library's worker. */
  ours(round: Round): Promise<void>;
  /** Runs a round with the broker's usual client. */
  usual(round: Round): Promise<void>;
  stop(): Promise<void>;
}

/** The usual client's prefetch on brokers that push: five messages for each of 50 handlers. */
export const PREFETCH = 250;

/** Publishes `count` messages to a queue, and returns the queue's name. */
export async function fillQueue(
  transport: Transport,
  count: number,
  queue: string = `bench-${crypto.randomUUID()}`,
): Promise<string> {
  const bq = new BabelQueue(transport, { queue, onEvent() {} });
  for (const batch of items(count, 500)) await bq.publishMany(batch);
  await bq.close();
  return queue;
}

/** Runs this library's worker for a round, with default options apart from the concurrency. */
export async function runOurWorker(
  transport: Transport,
  queue: string,
  round: Round,
): Promise<void> {
  const bq = new BabelQueue(transport, { queue, deadLetter: true, onEvent() {} });
  bq.handle(URN, round.handle);
  await Promise.race([round.done, bq.run({ concurrency: round.handlers })]);
  await bq.close();
}

/**
 * Wraps the round's handler so that at most `handlers` calls run concurrently, for a client with no
 * such limit of its own. A slot is freed when the handler returns, before the acknowledgement.
 */
export function limitConcurrency({ handle, handlers }: Round): () => Promise<void> {
  const slotWaiters: (() => void)[] = [];
  // When this is negative, it counts the calls that are waiting for a slot.
  let freeSlots = handlers;
  return async () => {
    if (freeSlots-- <= 0) await new Promise<void>((resolve) => slotWaiters.push(resolve));
    await handle();
    freeSlots++;
    slotWaiters.shift()?.();
  };
}
