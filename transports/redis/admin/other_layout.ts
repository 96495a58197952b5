/**
 * Finds and moves the messages that a change of the layout has left behind.
 *
 * @module
 */

import { type Clock, countFaultOf, type PublishFunction } from "@bq/core/transport";
import { sizeOf } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { FusedCalls } from "../receiving/fused_calls.ts";
import type { QueueLayout } from "../layouts/layout.ts";

/** Messages that are moved at a time. A crash can duplicate as many. */
const PAGE = 100;

/** The result of a move between the layouts. */
export interface LayoutMove {
  /** The number of messages that were moved. */
  readonly moved: number;
  /** The number of messages that are still delayed or in flight in the other layout. */
  readonly left: number;
}

/** The parts of an open transport that a move needs. */
export interface MoveSetup {
  readonly connection: BrokerConnection;
  readonly context: { readonly clock: Clock };
  readonly publish: PublishFunction;
}

/**
 * Publishes the ready messages of `from` in order, and removes each when its copy is confirmed.
 *
 * @param needsAttempts True for a move to `zset`, where a message without `attempts` would no longer run.
 */
export async function moveMessages(
  { connection, context: { clock }, publish }: MoveSetup,
  queue: string,
  from: QueueLayout,
  needsAttempts: boolean,
): Promise<LayoutMove> {
  const calls = new FusedCalls(from, connection, clock);
  let moved = 0;
  for (let jobs = await calls.reserve(PAGE); jobs.length > 0; jobs = await calls.reserve(PAGE)) {
    const copies = jobs.map(({ delivery: { body, headers } }) => ({
      body: (needsAttempts && countFaultOf(body, queue)?.mended) || body,
      headers,
    }));
    const outcomes = await publish(queue, copies, undefined).catch(async (error) => {
      await calls.requeue(jobs);
      throw error;
    });
    const copied = jobs.filter((_, at) => outcomes[at]!.status === "confirmed");
    await Promise.all([
      calls.requeue(jobs.filter((job) => !copied.includes(job))),
      ...copied.map((job) => calls.settle(from.settle(job, { kind: "ack" }, clock.now()))),
    ]);
    for (const outcome of outcomes) if (outcome.status !== "confirmed") throw outcome.error;
    moved += copied.length;
  }
  const { delayed, inFlight } = await sizeOf(connection, from);
  return { moved, left: delayed + inFlight };
}
