/**
 * Lets the queues in `priority` hold their permits together, so that a permit
 * passes between them without a store call. A key's next permit goes to the queue that is ahead.
 *
 * @module
 */

import type { CapKey, PermitHolder } from "../delivery/permit_holder.ts";

/** One queue's seat, as the permits see it. */
export interface PermitUser {
  isBehind(other: this): boolean;
  wake(): void;
}

export class GroupPermits<User extends PermitUser> {
  /** What each open user has last announced. */
  readonly #demands: Map<User, ReadonlyMap<CapKey, number>> = new Map();
  #holder: PermitHolder | undefined;

  /** Returns one user's view of the group's holder. The first call creates that holder. */
  open(user: User, createHolder: (onChange: () => void) => PermitHolder): PermitHolder {
    const wakeAll = (): void => this.#demands.forEach((_, other) => other.wake());
    const holder = this.#holder ??= createHolder(wakeAll);
    this.#demands.set(user, new Map());
    return {
      get failure(): Error | undefined {
        return holder.failure;
      },
      get holdsUpOthers(): boolean {
        return holder.holdsUpOthers;
      },
      get gainMs(): number | undefined {
        return holder.gainMs;
      },
      idle: (key) => holder.idle(key),
      isRenewed: (key) => holder.isRenewed(key),
      isFull: (key) => holder.isFull(key),
      isWantedAhead: (key) => this.#demandAhead(user, key) > holder.idle(key),
      take: (key) => {
        // The seats themselves order the starts under the total cap.
        if (key !== null && holder.idle(key) <= this.#demandAhead(user, key)) return undefined;
        const giveBack = holder.take(key);
        return giveBack && ((isSpent): void => {
          giveBack(isSpent);
          wakeAll();
        });
      },
      want: (waiting, leaseMs) => {
        if (!this.#demands.has(user)) return;
        const hasFallen = [...this.#demands.get(user)!].some(([key, count]) =>
          key !== null && (waiting.get(key) ?? 0) < count && holder.idle(key) > 0
        );
        this.#demands.set(user, waiting);
        holder.want(this.#totalDemand(), leaseMs);
        // A queue behind this one may have left an idle permit for it.
        if (hasFallen) wakeAll();
      },
      close: async () => {
        this.#demands.delete(user);
        if (this.#demands.size === 0) await holder.close();
        else holder.want(this.#totalDemand(), 0);
      },
    };
  }

  #demandAhead(user: User, key: string): number {
    let count = 0;
    for (const [other, demand] of this.#demands) {
      if (user.isBehind(other)) count += demand.get(key) ?? 0;
    }
    return count;
  }

  #totalDemand(): Map<CapKey, number> {
    const total = new Map<CapKey, number>();
    for (const demand of this.#demands.values()) {
      for (const [key, count] of demand) total.set(key, (total.get(key) ?? 0) + count);
    }
    return total;
  }
}
