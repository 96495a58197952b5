/**
 * Warns when a redrive may send dead letters to another service.
 *
 * An exchange or a topic can route one message into the queues of several services. Some SDKs then
 * record the producer's `meta.queue` as `original_queue`, not the queue where the message failed.
 * Such a dead letter looks exactly like one in a shared dead-letter queue, so the redrive cannot
 * correct the target. It can only point out that the target is not the _owner_: the queue after
 * which the dead-letter queue is named.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Transport } from "../../../transports/kit/transport.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { workQueueOf } from "../reading/queues.ts";

/** Returns a warning if a redrive from `dlq` has targets other than the owner of `dlq`. */
export async function fanOutWarnings(
  bq: BabelQueue,
  dlq: string,
  targets: readonly string[],
  signal: AbortSignal | undefined,
): Promise<string[]> {
  const { deadLetterQueueOf } = bq.internals;
  const owner = workQueueOf(dlq, deadLetterQueueOf);
  const otherTargets = targets.filter((target) => deadLetterQueueOf(target) !== dlq);
  if (owner === undefined || otherTargets.length === 0) return [];
  // `tryOptionalQuery` returns undefined if its query fails, so a failed check does not fail the plan.
  if (!await tryOptionalQuery(bq, signal, () => isFanOutQueue(bq.transport, owner))) return [];
  const foreignTargets: string[] = [];
  for (const target of otherTargets) {
    const isOwnerAddress = await tryOptionalQuery(
      bq,
      signal,
      () => isAddressOf(bq.transport, target, owner),
    );
    if (!isOwnerAddress) foreignTargets.push(target);
  }
  if (foreignTargets.length === 0) return [];
  return [
    `'${dlq}' is the dead-letter queue of '${owner}', but this plan sends messages to ` +
    `${foreignTargets.map((target) => `'${target}'`).join(", ")}. If the messages originally ` +
    `reached '${owner}' through an exchange or a topic, they may name another service's queue as ` +
    `their origin. That service would then run them again, and '${owner}' would not get them ` +
    `back. In that case, specify '${owner}' as the target.`,
  ];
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
  // On Kafka and Pulsar all services read the same topic. `review.ts` has the warnings for that.
  if (forTools?.groups !== undefined) return false;
  // Of the remaining brokers, RabbitMQ and Artemis implement `useOf`, and both can fan out.
  if (forTools?.useOf !== undefined) return (await forTools.useOf(queue)).exists;
  // SQS and Service Bus can fan out, which is why their policies record the receiving queue as
  // `original_queue`. Redis cannot fan out, and its policy does not.
  if ((policy.originalQueueOf?.(queue) ?? policy.originalQueue) !== "received") return false;
  const size = await transport.size?.(queue, { cheap: true });
  return size !== undefined && !size.missing;
}
