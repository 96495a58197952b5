/**
 * Applies `concurrency.perKey` to all queues in `priority` together. Each queue keeps its own line
 * for a key, so that an urgent message does not wait behind its key's backlog in a lower queue. The
 * group then gives out `perKey` permits for each key, in the way of a shared cap but in memory.
 *
 * @module
 */

import type { CapKey, GiveBack, PermitHolder } from "../delivery/permit_holder.ts";

/** Implements {@linkcode PermitHolder}, which documents the public members. */
export class KeyPermits implements PermitHolder {
  readonly #perKey: number;
  readonly #shared: PermitHolder | undefined;
  /** The same holder, if its caps include one for each key. */
  readonly #sharedByKey: PermitHolder | undefined;
  readonly #inUseByKey: Map<string, number> = new Map();

  /** @param shared The holder of the option `concurrency.shared`, whose caps also apply. */
  constructor(perKey: number, shared: PermitHolder | undefined, hasSharedKeyCap: boolean) {
    this.#perKey = perKey;
    this.#shared = shared;
    this.#sharedByKey = hasSharedKeyCap ? shared : undefined;
  }

  get failure(): Error | undefined {
    return this.#shared?.failure;
  }

  get holdsUpOthers(): boolean {
    return this.#shared?.holdsUpOthers === true;
  }

  get gainMs(): number | undefined {
    return this.#shared ? this.#shared.gainMs : 0;
  }

  idle(key: CapKey): number {
    return Math.min(this.#idleHere(key), this.#sharedFor(key)?.idle(key) ?? Infinity);
  }

  isRenewed(key: CapKey): boolean {
    return this.#sharedFor(key)?.isRenewed(key) ?? true;
  }

  isFull(key: CapKey): boolean {
    return this.#idleHere(key) <= 0 || this.#sharedFor(key)?.isFull(key) === true;
  }

  take(key: CapKey): GiveBack | undefined {
    if (this.idle(key) <= 0) return undefined;
    const giveBackShared = this.#sharedFor(key)?.take(key);
    if (key === null) return giveBackShared;
    // A shared permit can lapse between two readings of the clock.
    if (this.#sharedByKey && !giveBackShared) return undefined;
    this.#addInUse(key, 1);
    return (isSpent) => {
      this.#addInUse(key, -1);
      giveBackShared?.(isSpent);
    };
  }

  want(waiting: ReadonlyMap<CapKey, number>, leaseMs: number): void {
    const usable = [...waiting].filter(([key]) => this.#sharedFor(key))
      .map(([key, count]) => [key, Math.min(count, this.#idleHere(key))] as const);
    this.#shared?.want(new Map(usable), leaseMs);
  }

  async close(): Promise<void> {
    await this.#shared?.close();
  }

  #sharedFor(key: CapKey): PermitHolder | undefined {
    return key === null ? this.#shared : this.#sharedByKey;
  }

  #idleHere(key: CapKey): number {
    return key === null ? Infinity : this.#perKey - (this.#inUseByKey.get(key) ?? 0);
  }

  #addInUse(key: string, change: 1 | -1): void {
    const count = (this.#inUseByKey.get(key) ?? 0) + change;
    if (count === 0) this.#inUseByKey.delete(key);
    else this.#inUseByKey.set(key, count);
  }
}
