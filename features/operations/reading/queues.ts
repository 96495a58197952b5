/**
 * Finds the queues of a broker, and pairs each with its dead-letter queue.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { type OptionCheck, plainName, refuseOption } from "../../../internal/util/option_checks.ts";
import { firstOf, withTimeout } from "../../../internal/util/time_outs.ts";
import { queuesWithLine } from "./backlog.ts";
import { clientOf } from "../model/client_of.ts";

/** A work queue and its dead-letter queue. */
export interface Pair {
  readonly queue: string;
  readonly deadLetterQueue: string;
  /** True when the broker lists only the dead-letter queue. On Redis an empty queue has no key. */
  readonly unlisted: boolean;
}

/** The queues of an operation. */
export interface Queues {
  readonly pairs: readonly Pair[];
  /** Returns false when the broker does not have that queue. */
  mayExist(queue: string): Promise<boolean>;
}

/** Maximum wait for the list of queues or for the checks of a broker, in milliseconds. */
const TIMEOUT_MS = 60_000;

/** Checks a list of queue names. */
export const queueList: OptionCheck = (name, value) => {
  if (!Array.isArray(value)) refuseOption(name, value, "a list of queue names");
  for (const queue of value) plainName(name, queue);
};

/**
 * Connects, and returns the given queues, or else those that the broker lists or that have a line, by name.
 *
 * @throws {BabelQueueError} `unsupported` when none is given and the broker has no list.
 */
export async function queuesOf(
  bq: BabelQueue,
  given: readonly string[] | undefined,
  signal: AbortSignal | undefined,
  cheap: boolean = false,
): Promise<Queues> {
  const { transport, internals: { deadLetterQueueOf, connected } } = clientOf(bq);
  if (given === undefined && transport.queues === undefined) {
    const why = transport.name === "rabbitmq"
      ? "needs 'managementUrl' (management_url= in the URL) to do it; set that, or"
      : "has no way to do it;";
    const message = `Cannot list the queues: '${transport.name}' ${why} name them`;
    throw new BabelQueueError("unsupported", message);
  }
  signal?.throwIfAborted();
  await bq.connect(signal && { signal });
  const names = new Set(
    given ??
      await answerOf(
        bq,
        "list the queues",
        signal,
        (signal) => Array.fromAsync(transport.queues!({ signal, ...(cheap && { cheap }) })),
      ),
  );
  if (given === undefined) {
    const lined = queuesWithLine(bq);
    for (const queue of await (signal ? firstOf(lined, signal) : lined)) names.add(queue);
  }
  const work = given ? [...names] : workQueuesOf(names, deadLetterQueueOf);
  return {
    pairs: work.map((queue) => ({
      queue,
      deadLetterQueue: deadLetterQueueOf(queue),
      unlisted: !names.has(queue),
    })),
    mayExist: async (queue) =>
      names.has(queue) || !transport.capabilities.size ||
      // Each broker has its own error for a missing queue. Only a lost connection is certainly another cause.
      await bq.size(queue).then(() => true, (error) => !connected() && Promise.reject(error)),
  };
}

/** Makes a call of the transport within a timeout. */
export async function answerOf<T>(
  bq: BabelQueue,
  doing: string,
  signal: AbortSignal | undefined,
  call: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const reason = (): Error =>
    signal?.aborted
      ? signal.reason
      : new ConnectionError(`Cannot ${doing}: no answer within ${TIMEOUT_MS} ms`);
  return await withTimeout(TIMEOUT_MS, bq.internals.clock, signal, call, reason);
}

/** Replaces each dead-letter queue by its work queue. */
function workQueuesOf(names: Set<string>, deadLetterQueueOf: (queue: string) => string): string[] {
  const [one, other] = [deadLetterQueueOf("a"), deadLetterQueueOf("b")];
  // The option `deadLetterQueue` gives all queues the same one.
  if (one === other) return [...names].filter((name) => name !== one || names.size === 1).sort();
  return [...new Set([...names].map((name) => ownerOf(name, deadLetterQueueOf) ?? name))].sort();
}

/** Returns the queue after which a dead-letter queue is named, or undefined for any other name. */
export function ownerOf(
  name: string,
  deadLetterQueueOf: (queue: string) => string,
): string | undefined {
  const example = deadLetterQueueOf("a");
  // With the option `deadLetterQueue`, all queues share one, so it has no owner.
  if (example === deadLetterQueueOf("b")) return undefined;
  const suffix = example.slice(1);
  // On SQS the suffix comes before `.fifo`.
  const at = name.lastIndexOf(suffix);
  const queue = name.slice(0, at) + name.slice(at + suffix.length);
  return at > 0 && deadLetterQueueOf(queue) === name ? queue : undefined;
}
