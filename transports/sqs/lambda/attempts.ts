/**
 * Runs the messages of one queue of an event, and restores the attempts that a FIFO message lost by waiting.
 *
 * SQS counts a receive also for a message that is reported behind a failed one of its group. A message that is not the
 * first of its group in the event has had no turn yet, so it begins with attempt 1. If it fails, it is retried in this
 * invocation until its attempts reach its receive count. From then on that count is right again.
 *
 * @module
 */

import {
  type PushedMessage,
  type PushResult,
  receiveMessages,
  type ReceiveOptions,
} from "@bq/core/webhook";

/** The result of a message in one invocation. */
export interface Outcome {
  readonly result: PushResult;
  /** True when the message stays on the queue although it has not failed. */
  readonly hasWaited: boolean;
}

/** A message, its next attempt, and its latest outcome. */
interface Entry extends Outcome {
  readonly message: PushedMessage;
  attempt: number;
  result: PushResult;
  hasWaited: boolean;
}

/**
 * Passes messages through the pipeline of a client.
 *
 * @param endMs The end of the time for handlers, by `Clock.elapsed`.
 * @returns One outcome for each message, in the same order.
 */
export async function runMessages(
  bq: Parameters<typeof receiveMessages>[0],
  messages: readonly PushedMessage[],
  options: ReceiveOptions,
  endMs: number,
): Promise<readonly Outcome[]> {
  const { clock, maxAttempts } = bq.internals;
  const entries = messages.map((message): Entry => ({
    message,
    attempt: message.attempt ?? 1,
    result: { status: "retry", delayMs: 0 },
    hasWaited: false,
  }));
  const ordered = entries.filter(({ message }) => options.ordered && message.key !== undefined);
  const groups = [...Map.groupBy(ordered, ({ message }) => message.key).values()];
  for (const follower of groups.flatMap((group) => group.slice(1))) follower.attempt = 1;

  for (let due = entries; due.length > 0;) {
    const waited = new Set<number>();
    const pushed = due.map(({ message, attempt }) => ({ ...message, attempt }));
    const results = await receiveMessages(bq, pushed, {
      ...options,
      onWaited: (index) => waited.add(index),
      ...(endMs < Infinity && { timeoutMs: Math.max(1, Math.floor(endMs - clock.elapsed())) }),
    });
    for (const [index, entry] of due.entries()) {
      entry.result = results[index]!;
      entry.hasWaited = waited.has(index);
    }
    due = [];
    let delayMs = 0;
    for (const group of groups) {
      const [first, ...behind] = group.filter(({ result }) => isReported(result));
      if (first?.result.status !== "retry" || first.hasWaited) continue;
      const hasCaughtUp = first.attempt >= Math.min(first.message.attempt ?? 1, maxAttempts);
      // A retry never comes before its delay. If that is too long for this invocation, SQS makes the wait.
      if (hasCaughtUp || clock.elapsed() + first.result.delayMs >= endMs) continue;
      first.attempt++;
      delayMs = Math.max(delayMs, first.result.delayMs);
      due.push(first, ...behind);
    }
    if (delayMs > 0) await clock.sleep(delayMs);
  }
  return entries;
}

/** Returns true when a message stays on the queue. */
export function isReported({ status }: PushResult): boolean {
  return status !== "done" && status !== "deadLettered";
}
