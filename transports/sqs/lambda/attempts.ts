/**
 * Runs the handlers for the messages of one queue in a Lambda event, for `sqsLambda`.
 *
 * A message's attempt number is normally its SQS receive count. But when a FIFO message fails, the
 * later messages of its group go back to the queue too. SQS counts a receive for each of them,
 * although they never ran. So that those receives do not use up their attempts:
 *
 * 1. A message that is not the first of its group in the event is a _follower_. It is assumed not
 *    to have run yet, so it starts at attempt 1, whatever its receive count.
 * 2. If it fails, it is retried within this invocation, as far as time allows.
 * 3. Once its attempts have caught up with its receive count, that count is accurate again, and
 *    further retries are left to SQS.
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
  /** True if the message stays on the queue without having failed: it waited or was deferred. */
  readonly hasWaited: boolean;
}

/** A message, with the attempt number for its next run and its latest outcome. */
interface MessageState extends Outcome {
  readonly message: PushedMessage;
  attempt: number;
  result: PushResult;
  hasWaited: boolean;
}

/**
 * Passes messages through a client's plugins and handlers.
 *
 * @param deadlineMs When handlers must stop, by `Clock.elapsed`. `Infinity` means no deadline.
 * @returns One outcome for each message, in the same order.
 */
export async function runMessages(
  bq: Parameters<typeof receiveMessages>[0],
  messages: readonly PushedMessage[],
  options: ReceiveOptions,
  deadlineMs: number,
): Promise<readonly Outcome[]> {
  const { clock, maxAttempts } = bq.internals;
  const states = messages.map((message): MessageState => ({
    message,
    attempt: message.attempt ?? 1,
    result: { status: "retry", delayMs: 0 }, // A placeholder until the first round.
    hasWaited: false,
  }));
  const orderedStates = states.filter(({ message }) =>
    options.ordered && message.key !== undefined
  );
  const groups = [...Map.groupBy(orderedStates, ({ message }) => message.key).values()];
  for (const follower of groups.flatMap((group) => group.slice(1))) follower.attempt = 1;

  // The first round runs every message. Later rounds rerun groups that have not caught up (step 2).
  for (let statesToRun = states; statesToRun.length > 0;) {
    const waitedIndexes = new Set<number>();
    const messagesToRun = statesToRun.map(({ message, attempt }) => ({ ...message, attempt }));
    const results = await receiveMessages(bq, messagesToRun, {
      ...options,
      onWaited: (index) => waitedIndexes.add(index),
      ...(deadlineMs < Infinity &&
        { timeoutMs: Math.max(1, Math.floor(deadlineMs - clock.elapsed())) }),
    });
    for (const [index, state] of statesToRun.entries()) {
      state.result = results[index]!;
      state.hasWaited = waitedIndexes.has(index);
    }
    statesToRun = [];
    let delayMs = 0;
    for (const group of groups) {
      // `head` is the group's first unfinished message. It is rerun only if it really failed.
      const [head, ...followers] = group.filter(({ result }) => staysOnQueue(result));
      if (head?.result.status !== "retry" || head.hasWaited) continue;
      // `head.message.attempt` is the receive count, and `head.attempt` is the corrected number.
      const hasCaughtUp = head.attempt >= Math.min(head.message.attempt ?? 1, maxAttempts);
      // A retry must never run early. If its delay would pass the deadline, leave the retry to SQS.
      if (hasCaughtUp || clock.elapsed() + head.result.delayMs >= deadlineMs) continue;
      head.attempt++;
      delayMs = Math.max(delayMs, head.result.delayMs);
      statesToRun.push(head, ...followers);
    }
    if (delayMs > 0) await clock.sleep(delayMs);
  }
  return states;
}

/** Returns true if a message is neither handled nor dead-lettered, so Lambda must not delete it. */
export function staysOnQueue({ status }: PushResult): boolean {
  return status !== "done" && status !== "deadLettered";
}
