/**
 * The interface through which a worker gets permits under `concurrency.shared`. The companion
 * implements it, in `features/companion/limits/`. The queues in the option `priority` share permits
 * through it too (`priority/key_permits.ts`).
 *
 * @module
 */

import type { SharedCaps } from "../api/flow_options.ts";

/** A message's key, or null for the cap on all handlers. */
export type CapKey = string | null;

/** The option `concurrency.shared`, with its default name applied. */
export type NamedCaps = SharedCaps & { readonly name: string };

/**
 * Gives a permit back.
 *
 * @param isSpent Returns true if the worker cannot use the permit again for a while. It then goes to
 *   a worker that wants it, instead of waiting for this worker's next message.
 */
export type GiveBack = (isSpent: () => boolean) => void;

/**
 * The _permits_ that the companion has granted to one worker. A _cap_ limits the handlers of all
 * workers together: either all of them, or those of one key. A worker gets some of a cap's permits,
 * and passes them from one handler to the next. No method waits for the store.
 */
export interface PermitHolder {
  /** The store's error, while it fails and the worker needs a permit. */
  readonly failure: Error | undefined;
  /** True if a message, here or in another worker, waits for a permit that is in use here. */
  readonly holdsUpOthers: boolean;
  /** How long it takes to get a free permit. Undefined while other workers lack total permits. */
  readonly gainMs: number | undefined;
  /** Returns how many permits can be taken. It is negative while some are due to other workers. */
  idle(key: CapKey): number;
  /** Returns false if other workers may soon take this worker's permits for those of a dead one. */
  isRenewed(key: CapKey): boolean;
  /** Returns true if the store's last answer was that the worker cannot have all that it wants. */
  isFull(key: CapKey): boolean;
  /** Returns true if a queue that is ahead in `priority` waits for a key's permit. */
  isWantedAhead?(key: string): boolean;
  /** Takes an idle permit, if there is one, and returns the function that gives it back. */
  take(key: CapKey): GiveBack | undefined;
  /**
   * Announces how many messages wait for a permit of each cap. It replaces the last announcement.
   *
   * @param leaseMs The lease of the worker's messages. If the worker falls silent, it keeps its
   *   permits for the longest lease that it has announced, because its handlers may still run.
   */
  want(waiting: ReadonlyMap<CapKey, number>, leaseMs: number): void;
  /** Returns every permit to the store as soon as it is idle. Resolves when the idle ones are back. */
  close(): Promise<void>;
}
