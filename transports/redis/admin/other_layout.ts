/**
 * Implements `moveFromOtherLayout`. A queue has different keys in the two storage layouts, `legacy`
 * and `zset`, so switching layouts strands its messages until they are moved.
 *
 * @module
 */

import { type Clock, countFaultOf, type PublishFunction } from "@bq/core/transport";
import { countMessages, snapshotSize } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { BatchedScriptCalls } from "../receiving/fused_calls.ts";
import type { QueueLayout } from "../layouts/layout.ts";

/** The number of messages moved at a time. A crash can duplicate at most this many. */
const BATCH_SIZE = 100;

/** The result of a move between the layouts. */
export interface LayoutMove {
  /** The number of messages that were moved. */
  readonly moved: number;
  /** The number of messages that are still delayed or in flight in the other layout. */
  readonly left: number;
}

export interface MoveSetup {
  readonly connection: BrokerConnection;
  readonly context: { readonly clock: Clock };
  readonly publish: PublishFunction;
}

/**
 * Republishes the ready messages of `sourceLayout` in order. It reserves them in batches, as a
 * worker does, and acknowledges each only once its copy is confirmed. If a copy is not confirmed,
 * its original is requeued and the move rejects.
 *
 * @param needsAttempts True when moving to `zset`, where a message without `attempts` would not
 *   run. `countFaultOf` then supplies a repaired (`mended`) body with `"attempts":0`.
 */
export async function moveMessages(
  { connection, context: { clock }, publish }: MoveSetup,
  queue: string,
  sourceLayout: QueueLayout,
  needsAttempts: boolean,
): Promise<LayoutMove> {
  const calls = new BatchedScriptCalls(sourceLayout, connection, clock);
  let moved = 0;
  for (
    let messages = await calls.reserve(BATCH_SIZE);
    messages.length > 0;
    messages = await calls.reserve(BATCH_SIZE)
  ) {
    const copies = messages.map(({ delivery: { body, headers } }) => ({
      body: (needsAttempts && countFaultOf(body, queue)?.mended) || body,
      headers,
    }));
    const outcomes = await publish(queue, copies, undefined).catch(async (error) => {
      await calls.requeue(messages);
      throw error;
    });
    const copiedMessages = messages.filter((_, index) => outcomes[index]!.status === "confirmed");
    await Promise.all([
      calls.requeue(messages.filter((message) => !copiedMessages.includes(message))),
      ...copiedMessages.map((message) =>
        calls.settle(sourceLayout.settle(message, { kind: "ack" }, clock.now()))
      ),
    ]);
    for (const outcome of outcomes) if (outcome.status !== "confirmed") throw outcome.error;
    moved += copiedMessages.length;
  }
  const { delayed, inFlight } = await countMessages(connection, sourceLayout);
  return { moved, left: delayed + inFlight };
}

/**
 * The move for an empty prefix, with which both layouts share the ready list. Only the messages of
 * `sourceLayout` that are due, or whose lease has expired, need to move.
 */
export async function requeueDue(
  { connection, context: { clock } }: MoveSetup,
  sourceLayout: QueueLayout,
): Promise<LayoutMove> {
  const before = await countMessages(connection, sourceLayout);
  await snapshotSize(connection, sourceLayout, clock);
  const after = await countMessages(connection, sourceLayout);
  const left = after.delayed + after.inFlight;
  return { moved: Math.max(0, before.delayed + before.inFlight - left), left };
}
