/**
 * Decides which queues an operation covers, and pairs each work queue with its dead-letter queue.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { type OptionCheck, plainName, refuseOption } from "../../../internal/util/option_checks.ts";
import { raceAbort, withTimeout } from "../../../internal/util/timeouts.ts";
import { workQueueOf } from "../../redrive/fan_out.ts";
import { queuesWithLine } from "./backlog.ts";
import { requireClient } from "../model/client_of.ts";

export interface QueuePair {
  readonly queue: string;
  readonly deadLetterQueue: string;
  /** True if the broker does not list the work queue. On Redis, an empty queue has no key. */
  readonly unlisted: boolean;
}

export interface Queues {
  readonly pairs: readonly QueuePair[];
  /** Returns false if the broker does not have the queue. May query the broker. */
  mayExist(queue: string): Promise<boolean>;
}

/** Maximum wait for a transport call, such as listing the queues or checking the broker. */
const CALL_TIMEOUT_MS = 60_000;

export const queueList: OptionCheck = (name, value) => {
  if (!Array.isArray(value)) refuseOption(name, value, "a list of queue names");
  for (const queue of value) plainName(name, queue);
};

/**
 * Connects, and returns the requested queues. The default is every queue that the broker lists or
 * that has a fair-queue backlog in the companion store, sorted by name. With `cheap`, the broker's
 * list may be out of date.
 *
 * @throws {BabelQueueError} `unsupported` if `requested` is omitted and queues cannot be listed.
 */
export async function resolveQueues(
  bq: BabelQueue,
  requested: readonly string[] | undefined,
  signal: AbortSignal | undefined,
  cheap: boolean = false,
): Promise<Queues> {
  const { transport, internals: { deadLetterQueueOf, connected } } = requireClient(bq);
  if (requested === undefined && transport.queues === undefined) {
    const explanation = transport.name === "rabbitmq"
      ? "needs 'managementUrl' (management_url= in the URL) to list queues; set that option, or"
      : "cannot list queues here;";
    const message =
      `Cannot list the queues: '${transport.name}' ${explanation} specify the queue names`;
    throw new BabelQueueError("unsupported", message);
  }
  signal?.throwIfAborted();
  await bq.connect(signal && { signal });
  const names = new Set(
    requested ??
      await callTransport(
        bq,
        "list the queues",
        signal,
        (signal) => Array.fromAsync(transport.queues!({ signal, ...(cheap && { cheap }) })),
      ),
  );
  if (requested === undefined) {
    const fairQueues = queuesWithLine(bq);
    for (const queue of await (signal ? raceAbort(fairQueues, signal) : fairQueues)) {
      names.add(queue);
    }
  }
  const workQueues = requested ? [...names] : toWorkQueues(names, deadLetterQueueOf);
  return {
    pairs: workQueues.map((queue) => ({
      queue,
      deadLetterQueue: deadLetterQueueOf(queue),
      unlisted: !names.has(queue),
    })),
    mayExist: async (queue) => {
      if (names.has(queue) || !transport.capabilities.size) return true;
      try {
        await bq.size(queue);
        return true;
      } catch (error) {
        if (!connected()) throw error;
        // A missing or forbidden queue is counted as empty, or gives a fatal or `unsupported`
        // error. A temporary failure says nothing about the queue.
        const isTemporary = error instanceof ConnectionError && !error.fatal;
        // On Redis, a key that holds other data is no queue either.
        return isTemporary && !/\bWRONGTYPE\b/.test(error.message);
      }
    },
  };
}

/** Calls the transport with a timeout. `action` completes "Cannot …" in the timeout error. */
export async function callTransport<T>(
  bq: BabelQueue,
  action: string,
  signal: AbortSignal | undefined,
  call: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const abortReason = (): Error =>
    signal?.aborted
      ? signal.reason
      : new ConnectionError(`Cannot ${action}: timed out after ${CALL_TIMEOUT_MS} ms`);
  return await withTimeout(CALL_TIMEOUT_MS, bq.internals.clock, signal, call, abortReason);
}

/** Returns the sorted work queues, replacing each dead-letter queue with its work queue. */
function toWorkQueues(names: Set<string>, deadLetterQueueOf: (queue: string) => string): string[] {
  const [dlqA, dlqB] = [deadLetterQueueOf("a"), deadLetterQueueOf("b")];
  // The `deadLetter.queue` option gives all queues the same dead-letter queue. Leave that queue
  // out, unless it is the only one.
  if (dlqA === dlqB) {
    return [...names].filter((name) => name !== dlqA || names.size === 1).sort();
  }
  return [...new Set([...names].map((name) => workQueueOf(name, deadLetterQueueOf) ?? name))]
    .sort();
}
