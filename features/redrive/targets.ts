/**
 * Checks with the broker that a dead letter's target queue is real. A redrive to a wrong name would
 * create a queue that nobody reads. A name can be wrong in three ways:
 *
 * - It is not a work queue, but the exchange that the message was published to, or a temporary
 *   queue in which the message expired. Such a dead letter is skipped.
 * - Another SDK recorded the topic with Kafka's prefix, or without Pulsar's namespace. Such a dead
 *   letter goes to the dead-letter queue's _owner_, such as `orders` for `orders.dlq`.
 * - Another SDK recorded the queue of another service (`fan_out.ts`). Such a dead letter is skipped.
 *
 * @module
 */

import type { Transport } from "../../transports/kit/transport.ts";
import { mayFanOut, workQueueOf } from "./fan_out.ts";
import type { Source } from "./source.ts";

interface TargetDoubts {
  /** True if the message expired in the target, which is not its `meta.queue`. */
  readonly mayBeTemporaryQueue: boolean;
  /** True if another language's SDK wrote the dead letter, and the target is its `meta.queue`. */
  readonly mayBeProducersQueue: boolean;
}

/** Resolves to the queue for a dead letter that names `target`, or to null to skip it. */
export type TargetCheck = (target: string, doubts: TargetDoubts) => Promise<string | null>;

/**
 * Creates the check for one dead-letter queue. It queries the broker once per name. If the broker
 * cannot answer, the target is accepted unchanged.
 *
 * @param deadLetterQueueOf The client's naming rule, if there is a client.
 */
export function createTargetCheck(
  transport: Transport,
  deadLetterQueue: string,
  deadLetterQueueOf: ((queue: string) => string) | undefined,
): TargetCheck {
  const { forTools } = transport;
  const owner = (deadLetterQueueOf && workQueueOf(deadLetterQueue, deadLetterQueueOf)) ??
    /^(.+)[.-](?:dlq|dead)(\.fifo)?$/s.exec(deadLetterQueue)?.slice(1).join("");
  const existsCache = new Map<string, Promise<boolean | undefined>>();
  const queryExists = async (queue: string): Promise<boolean> =>
    (await forTools!.useOf!(queue)).exists;
  const exists = (queue: string): Promise<boolean | undefined> => {
    // The user may not have permission for this query. `undefined` then means unknown.
    if (!existsCache.has(queue)) existsCache.set(queue, queryExists(queue).catch(() => undefined));
    return existsCache.get(queue)!;
  };
  const onlyOwnerExists = async (target: string): Promise<boolean> =>
    owner !== undefined && target !== owner &&
    await exists(target) === false && await exists(owner) === true;
  const fanOutCache = new Map<string, Promise<boolean>>();
  const mayBeOtherService = (target: string): Promise<boolean> | false => {
    if (owner === undefined || target === owner) return false;
    if (deadLetterQueueOf?.(target) === deadLetterQueue) return false;
    if (!fanOutCache.has(target)) {
      fanOutCache.set(target, mayFanOut(transport, target, owner).catch(() => false));
    }
    return fanOutCache.get(target)!;
  };

  return async (target, { mayBeTemporaryQueue, mayBeProducersQueue }) => {
    if (mayBeProducersQueue && await mayBeOtherService(target)) return null;
    if (forTools?.useOf === undefined) return target;
    // Brokers with consumer groups have no exchanges, so only the spelling can be wrong.
    if (forTools.groups !== undefined) {
      const mayMeanOwner = owner !== undefined && target.endsWith(withoutNamespace(owner));
      return mayMeanOwner && await onlyOwnerExists(target) ? owner : target;
    }
    const isNotWorkQueue = mayBeTemporaryQueue
      ? await exists(target) === false
      : await onlyOwnerExists(target);
    return isNotWorkQueue ? null : target;
  };
}

/**
 * Creates a function that warns, once per name, if the queue to which an exchange had routed a dead
 * letter no longer exists. The dead letter is not skipped, because a retired queue looks the same
 * as one whose worker has yet to start.
 */
export function createMissingTargetWarning(source: Source): (target: string) => Promise<void> {
  const checks = new Map<string, Promise<void>>();
  const check = async (target: string): Promise<void> => {
    // The user may not have permission for this query, which must not stop the redrive.
    const use = await source.transport.forTools?.useOf?.(target).catch(() => undefined);
    if (use?.exists !== false) return;
    source.warn(
      `this redrive is returning dead letters to '${target}', the queue in which they failed, ` +
        "but that queue does not exist. They will not be handled until a worker reads it. If " +
        `the queue was retired, move them on with redrive(bq, "${target}", { toQueue })`,
    );
  };
  return (target) => {
    if (!checks.has(target)) checks.set(target, check(target));
    return checks.get(target)!;
  };
}

function withoutNamespace(topic: string): string {
  return topic.slice(topic.lastIndexOf("/") + 1);
}
