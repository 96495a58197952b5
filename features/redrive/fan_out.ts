/**
 * Finds out whether a dead letter may name another service's queue.
 *
 * An exchange or a topic can route one message into the queues of several services. Some SDKs then
 * record the producer's `meta.queue` as `original_queue`, not the queue where the message failed.
 * Such a dead letter looks exactly like one in a shared dead-letter queue, so a redrive cannot
 * correct the target. It can only see that the target is not the _owner_: the queue after which the
 * dead-letter queue is named.
 *
 * @module
 */

import type { Transport } from "../../transports/kit/transport.ts";

/** Returns true if messages for `target` may have been copied into `owner`, which exists. */
export async function mayFanOut(
  transport: Transport,
  target: string,
  owner: string,
): Promise<boolean> {
  return await isFanOutQueue(transport, owner) &&
    !await isAddressOf(transport, target, owner).catch(() => false);
}

/** Returns true if `target` is an Artemis address that holds `queue`, as `address::queue`. */
async function isAddressOf(transport: Transport, target: string, queue: string): Promise<boolean> {
  if (transport.name !== "artemis" || target.includes("::")) return false;
  const size = await transport.size?.(`${target}::${queue}`, { cheap: true });
  return size !== undefined && !size.missing;
}

/** Returns true if the queue exists and its broker can route other queues' messages into it. */
async function isFanOutQueue(transport: Transport, queue: string): Promise<boolean> {
  const { forTools, policy } = transport;
  // On Kafka and Pulsar all services read the same topic. `copyFor` keeps them apart.
  if (forTools?.groups !== undefined) return false;
  // Of the remaining brokers, RabbitMQ and Artemis implement `useOf`, and both can fan out.
  if (forTools?.useOf !== undefined) return (await forTools.useOf(queue)).exists;
  // SQS and Service Bus can fan out, which is why their policies record the receiving queue as
  // `original_queue`. Redis cannot fan out, and its policy does not.
  if ((policy.originalQueueOf?.(queue) ?? policy.originalQueue) !== "received") return false;
  const size = await transport.size?.(queue, { cheap: true });
  return size !== undefined && !size.missing;
}

export function workQueueOf(
  name: string,
  deadLetterQueueOf: (queue: string) => string,
): string | undefined {
  // Infer the naming rule from two made-up queue names.
  const exampleDlq = deadLetterQueueOf("a");
  // With the `deadLetter.queue` option, all queues share one dead-letter queue, which has no owner.
  if (exampleDlq === deadLetterQueueOf("b")) return undefined;
  const suffix = exampleDlq.slice(1);
  // The suffix is not always last: on SQS, it comes before `.fifo`.
  const suffixStart = name.lastIndexOf(suffix);
  const queue = name.slice(0, suffixStart) + name.slice(suffixStart + suffix.length);
  return suffixStart > 0 && deadLetterQueueOf(queue) === name ? queue : undefined;
}
