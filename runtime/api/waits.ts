/**
 * The types with which a worker tells operators which configured limits hold its messages back.
 *
 * @module
 */

/**
 * The messages of one concurrency key.
 *
 * @internal
 */
export interface KeyLoad {
  /** The key. A worker's row has only the start of a long key, and a digest of it. */
  readonly key: string;
  /** The number of messages whose handler is running. */
  readonly running: number;
  /** The number of messages that have been received, and have not started. */
  readonly waiting: number;
  /** True if the key may have far more than `waiting`. Only a sum over the workers has it. */
  readonly isLowerBound?: boolean;
  /** The key's count in `LineCounts`, if that is above its cap. */
  readonly inLine?: number;
  /** The key's cap. */
  readonly cap: number;
  /** True if the cap counts in all workers together, instead of in each. */
  readonly isShared: boolean;
  /** True if the cap keeps the key's next message from starting. */
  readonly isAtCap: boolean;
}

/**
 * The number of each key's entries at the head of a fair queue's _line_, its backlog in the
 * companion. Entries without a key count under `undefined`.
 *
 * @internal
 */
export type LineCounts = ReadonlyMap<string | undefined, number>;

/**
 * A rate limit that has no room for the next message.
 *
 * @internal
 */
export interface ReachedLimit {
  /** The limit's `name`, if the user has given it one. */
  readonly name?: string | undefined;
  /** The limit's `max`. */
  readonly max: number;
  /** The limit's `perMs`. */
  readonly perMs: number;
  /** True if `max` counts the units of a `cost`, instead of messages. */
  readonly hasCost: boolean;
  /** True if each key has its own count. */
  readonly hasKey: boolean;
  /** True if the limit counts in all workers together, instead of in each. */
  readonly isShared: boolean;
  /** The cost of the message that was refused last. */
  readonly cost?: number | undefined;
  /** The key of that message, for a minute after the refusal. */
  readonly key?: string | undefined;
}

/**
 * A queue's part of the starts under the weights of `priority`.
 *
 * @internal
 */
export interface QueueShare {
  /** The other queues in `priority`. */
  readonly others: readonly string[];
  /** The queue's own weight. */
  readonly weight: number;
  /** The sum of all weights. */
  readonly totalWeight: number;
}

/**
 * The limits that hold back one worker's messages. A field is absent if it does not apply.
 *
 * @internal
 */
export interface Waits {
  /** The number of messages that the worker has received, and has not started. */
  readonly held: number;
  /** The keys with the most messages, if keys have a cap. */
  readonly keys?: readonly KeyLoad[];
  /** The rest of `LineCounts`, which no `inLine` includes. Present only if a key has `inLine`. */
  readonly othersInLine?: number;
  /** The text of the warning `keyBacklog`, for as long as its cause lasts. */
  readonly keyBacklog?: { readonly reason: string; readonly cure: string };
  /** The value of `shared.max`, while that cap is full. */
  readonly fullCap?: number;
  /** The rate limits that have been reached. */
  readonly rateLimits?: readonly ReachedLimit[];
  /** The queue's share, while it waits for a rate limit or a cap that the weights divide. */
  readonly share?: QueueShare;
  /** The queues before this one in a strict `priority`, while this one gets no handler slot. */
  readonly behind?: readonly string[];
}
