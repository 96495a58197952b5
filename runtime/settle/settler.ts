/**
 * Takes a delivery from its decision to the transport's answer: the local delay, the settle, and what
 * follows a failed write.
 *
 * @module
 */

import { asError, codeOf } from "../../core/thrown.ts";
import { isFullError, isPrecaution, isTooLargeError } from "../../transports/kit/rules.ts";
import type { Deadline } from "../../internal/util/deadlines.ts";
import { promiseOf } from "../../internal/util/time_outs.ts";
import type { Settlement, SettleResult } from "../../transports/kit/transport.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { Decision, TimedSettlement } from "../delivery/decide.ts";
import { tellOfEnd } from "../delivery/final_failure.ts";
import { BlockedWrites } from "./blocked_writes.ts";
import { decideDelivery } from "./decide_delivery.ts";
import { type Wait, waitAfterRefusal, withRestOfDelay } from "./refused_copy.ts";
import type { Reporter } from "./reporter.ts";
import { ReturnLoops } from "./return_loops.ts";
import { settleBatch, type SettleListener, type Settling } from "./settle_batch.ts";
import { smallerSettlement, tooLargeText } from "./too_large.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Maximum number of deliveries that one worker delays locally at a time. */
const MAX_LOCALLY_DELAYED = 1_000;

/** The delivery manager, as its settler sees it. */
export interface SettlerOwner {
  /** The number of messages that the worker may receive. */
  readonly window: { readonly free: number };
  /** True when each answer to a settle must wake the worker. */
  readonly watchesSettles: boolean;
  /** The delivery is gone: it is settled, lost or given up. */
  leave(active: ActiveDelivery): void;
  /** Takes a delivery back for its next run. */
  runAgain(active: ActiveDelivery): void;
}

/** A settlement that waits in the worker. */
interface LocalDelay {
  readonly settlement: Settlement;
  readonly cause: SettleCause;
  readonly delayMs: number;
  /** Its start, in milliseconds of `Clock.elapsed`. */
  readonly sinceMs: number;
  readonly end: Deadline;
  /** Set when the broker has refused the settlement for lack of room. */
  readonly refused?: Wait;
}

/** Settles the deliveries of one worker. */
export class Settler implements SettleListener {
  /** Number of settles without an answer. */
  settling = 0;
  /** True when nothing more is received, so that nothing is delayed locally. */
  ended = false;
  readonly #env: DeliveryEnvironment;
  readonly #report: Reporter;
  readonly #owner: SettlerOwner;
  readonly #delayedLocally: Map<ActiveDelivery, LocalDelay> = new Map();
  /** For each delivery whose write failed: the number of failures, and the time of the first by `Clock.elapsed`. */
  readonly #failedWrites: Map<ActiveDelivery, { failures: number; sinceMs: number }> = new Map();
  #lastWriteError: Error | undefined;
  /** The messages that come back again and again without being counted. */
  readonly loops: ReturnLoops;
  /** The deliveries whose write is overdue or has failed. */
  readonly blocked: BlockedWrites;
  /** Settlements of this tick, in the order in which they were decided. */
  #unsent: Settling[] = [];
  /** Settlements that end their message, and wait until its job has failed. */
  readonly #held: Set<Settling> = new Set();

  constructor(env: DeliveryEnvironment, report: Reporter, owner: SettlerOwner) {
    this.#env = env;
    this.#report = report;
    this.#owner = owner;
    this.blocked = new BlockedWrites(env);
    this.loops = new ReturnLoops(env.clock);
  }

  /** Number of settlements that wait for {@linkcode Settler.send}. */
  get unsent(): number {
    return this.#unsent.length;
  }

  /** The last failure of a write, while a delivery waits because of one. */
  get writeError(): Error | undefined {
    return this.#failedWrites.size > 0 ? this.#lastWriteError : undefined;
  }

  /** True when so many writes are blocked that nothing more may be received. */
  get full(): boolean {
    return this.blocked.full;
  }

  /** Cuts every local delay short, and allows no further one. */
  endLocalDelays(): void {
    this.ended = true;
    for (const active of [...this.#delayedLocally.keys()]) this.#endLocalDelay(active, true);
  }

  /** Requeues a delivery that came after the end of its worker, unless it is `lost` or its lease is over. */
  requeueLate(active: ActiveDelivery, lost: Error | undefined): void {
    const { delivery, subscription } = active;
    if (lost || (delivery.leaseUntilMs ?? Infinity) <= this.#env.clock.now()) {
      return this.#report.leaseLost(active, lost);
    }
    const { settlement } = decideDelivery(active, { kind: "shutdown", unstarted: true }, this.#env);
    promiseOf(() => subscription.settle([{ delivery, settlement }])[0]!).then(
      (answer) => this.#report.answered(active, settlement, "shutdown", answer),
      (error) => this.#report.settleFailed(active, error),
    );
  }

  /** Forgets a delivery that is about to be gone. */
  forget(active: ActiveDelivery): void {
    if (this.#failedWrites.size > 0) this.#failedWrites.delete(active);
    this.blocked.forget(active);
    if (active.wait?.keeper !== "settler") return;
    this.#env.deadlines.remove(this.#delayedLocally.get(active)?.end);
    this.#delayedLocally.delete(active);
  }

  /** Settles a delivery as it was decided: at the end of this tick, or after its local delay. */
  schedule(active: ActiveDelivery, decision: Decision, cause: SettleCause): void {
    const { settlement, localDelayMs } = decision;
    if (localDelayMs <= 0) return this.#settle(active, settlement, cause);
    if (this.ended) {
      this.#report.delayEnded(localDelayMs, settlement, active);
      return this.#settle(active, settlement, cause);
    }
    // A failed write and a return are always delayed: nothing counts them, so they would repeat in a busy loop.
    const mustWait = this.#failedWrites.has(active) || settlement.kind === "return";
    if (this.#delayedLocally.size >= MAX_LOCALLY_DELAYED && !mustWait) {
      this.#report.localDelayLimit(MAX_LOCALLY_DELAYED, active);
      return this.#settle(active, settlement, cause, localDelayMs);
    }
    this.#delay(active, { settlement, cause, delayMs: localDelayMs });
  }

  #delay(active: ActiveDelivery, delay: Omit<LocalDelay, "sinceMs" | "end">): void {
    const sinceMs = this.#env.clock.elapsed();
    const endMs = delay.refused?.untilMs ?? sinceMs + delay.delayMs;
    active.moveTo(delay.refused ? "awaitingRoom" : "delayedLocally");
    const end = this.#env.deadlines.at(endMs, () => this.#endLocalDelay(active, false));
    this.#delayedLocally.set(active, { ...delay, sinceMs, end });
  }

  /** @param cut True when it ends early. */
  #endLocalDelay(active: ActiveDelivery, cut: boolean): void {
    const delay = this.#delayedLocally.get(active);
    if (delay === undefined) return;
    const { settlement, cause, delayMs, sinceMs, end } = delay;
    this.#delayedLocally.delete(active);
    this.#env.deadlines.remove(end);
    if (delay.refused) return this.#endRefusedWait(active, delay, delay.refused, cut);
    active.waitedMs = cut ? this.#env.clock.elapsed() - sinceMs : delayMs;
    if (cut) this.#report.delayEnded(delayMs, settlement, active);
    this.#settle(active, settlement, cause);
  }

  /** Keeps a delivery whose copy found no room. It counts as a blocked write until it is gone. */
  #keep({ active, settlement, cause }: Settling, refused: Wait): void {
    this.#failedWrites.delete(active);
    this.blocked.add(active);
    this.#delay(active, { settlement, cause, delayMs: 0, refused });
    if (this.blocked.full) this.#report.keepsTooMany(active);
  }

  /** A worker that stops tries the copy once more, because only that takes the count and the delay along. */
  #endRefusedWait(active: ActiveDelivery, delay: LocalDelay, wait: Wait, cut: boolean): void {
    const { settlement, cause, sinceMs } = delay;
    const nowMs = this.#env.clock.elapsed();
    active.waitedMs += nowMs - sinceMs;
    if (cut || wait.next === "copy") {
      return this.#settle(active, withRestOfDelay(settlement, wait.dueAtMs - nowMs), cause);
    }
    if (wait.next === "requeue") {
      this.#settle(active, { kind: "return" }, "writeFailed");
      return this.#report.keptTooLong(active);
    }
    const [subject, { waitedMs }] = [active.subject(), active];
    if (settlement.kind === "retry") active.keepAttempts(settlement.attempts);
    active.waitedMs = 0;
    this.#owner.runAgain(active);
    this.#report.runsAgain(subject, settlement, waitedMs);
  }

  /**
   * Settles a delivery together with what else is settled in this tick.
   *
   * @param skippedMs A local delay that was skipped. It is made up for if the copy finds no room.
   * @param refusal The error of the settlement that it replaces, which was too large.
   */
  #settle(
    active: ActiveDelivery,
    settlement: Settlement,
    cause: SettleCause,
    skippedMs: number = 0,
    refusal?: unknown,
  ): void {
    const dueAtMs = settlement.kind === "retry" || settlement.kind === "release"
      ? this.#env.clock.elapsed() + settlement.delayMs + skippedMs
      : undefined;
    active.moveTo("settling");
    this.settling++;
    const settling = { active, delivery: active.delivery, settlement, cause, dueAtMs };
    const telling = tellOfEnd(active, settlement, this.#env, refusal);
    if (telling === undefined) return this.#enqueue(settling);
    this.#held.add(settling);
    void telling.then(() => this.#held.delete(settling) && this.#enqueue(settling));
  }

  #enqueue(settling: Settling): void {
    this.blocked.began(settling.active, settling.settlement);
    this.#unsent.push(settling);
    this.#env.wake();
  }

  /** Lets no settlement wait for its job any longer. */
  endHolds(): void {
    for (const settling of this.#held) this.#enqueue(settling);
    this.#held.clear();
  }

  /** Sends the settlements of this tick in one batch, before the owner receives. */
  send(): void {
    if (this.#unsent.length === 0) return;
    const unsent = this.#unsent;
    this.#unsent = [];
    const expired = unsent.filter(({ active }) => active.lost || active.lease?.over);
    const batch = expired.length === 0 ? unsent : unsent.filter((one) => !expired.includes(one));
    for (const { active } of batch) active.lease?.stop();
    // After a pause, an earlier subscription may still have deliveries. They go last, because Redis puts each
    // requeued batch in front of the one before it.
    const first = batch[0]?.active.subscription;
    const parts = batch.every(({ active }) => active.subscription === first)
      ? [batch]
      : [...Map.groupBy(batch, ({ active }) => active.subscription).values()]
        .sort((a, b) => b[0]!.active.arrival - a[0]!.active.arrival);
    if (first) { for (const part of parts) settleBatch(part, this.#env.deadlines, this); }
    // After the end of its lease another worker may have the message: a settle could hit that delivery.
    for (const { active } of expired) {
      this.settling--;
      this.blocked.ended(active);
      this.#owner.leave(active);
      this.#report.leaseLost(active);
    }
  }

  /** As {@linkcode SettleListener.settleAnswered}. */
  settleAnswered({ active, settlement, cause }: Settling, result: SettleResult): void {
    const free = this.#owner.window.free;
    this.settling--;
    this.blocked.ended(active);
    this.loops.settled(active.message.messageId, settlement, cause);
    this.#report.answered(active, settlement, cause, result);
    this.#owner.leave(active);
    if (this.#owner.watchesSettles || this.#owner.window.free > free) this.#env.wake();
  }

  /** As {@linkcode SettleListener.settleFailed}. */
  settleFailed(settling: Settling, error: unknown): void {
    const { active, cause } = settling;
    this.settling--;
    this.blocked.ended(active);
    if (codeOf(error) === "settle_write_failed" && cause !== "writeFailed") {
      const { instead } = settling.settlement as TimedSettlement;
      if (instead || !this.#writeLess(settling, error)) this.#writeFailed(settling, error, instead);
      return;
    }
    this.#report.settleFailed(active, error);
    this.#owner.leave(active);
    this.#env.wake();
  }

  /** After a write that is too large, settles with one that can fit. Returns false when there is none. */
  #writeLess({ active, settlement, cause }: Settling, error: unknown): boolean {
    if (!isTooLargeError(error) || active.lost || active.state === "gone") return false;
    const { transport, options } = this.#env;
    const smaller = smallerSettlement(settlement, active.delivery, transport.policy, options);
    this.#report.warn("tooLarge", tooLargeText(error, smaller), active);
    if (smaller !== undefined) this.#settle(active, smaller, cause, 0, error);
    return smaller !== undefined;
  }

  /**
   * The original stays: the write is tried again, or the broker's own way of keeping it is asked for. Contract: G36.
   *
   * @param instead Follows a write of the companion, which has reported the failure.
   */
  #writeFailed(settling: Settling, error: unknown, instead?: Decision): void {
    const { active, settlement, cause } = settling;
    const hasFailed = !isPrecaution(error);
    if (instead === undefined && hasFailed) this.#report.writeFailed(active, error);
    if (active.lost || active.state === "gone") {
      this.#owner.leave(active);
      this.#report.leaseLost(active);
      return this.#env.wake();
    }
    active.lease?.start();
    active.moveTo("deciding");
    if (instead !== undefined) {
      if (instead.requestedMs !== undefined) this.#report.delayCut(instead.requestedMs, active);
      this.schedule(active, instead, cause);
      return this.#env.wake();
    }
    const wait = this.ended ? undefined : waitAfterRefusal(settling, error, this.#env);
    if (wait !== undefined) {
      this.#keep(settling, wait);
      return this.#env.wake();
    }
    if (this.ended && isFullError(error) && settlement.kind === "retry") {
      this.#report.keptTooLong(active);
    }
    const nowMs = this.#env.clock.elapsed();
    const writes = this.#failedWrites.get(active) ?? { failures: 0, sinceMs: nowMs };
    this.#failedWrites.set(active, writes);
    this.blocked.add(active);
    if (hasFailed) this.#lastWriteError = asError(error);
    const failed = { settlement, failures: ++writes.failures, forMs: nowMs - writes.sinceMs };
    // A worker that stops has no time to try again.
    const again = this.ended ? {} : { failed };
    const decision = decideDelivery(active, { kind: "writeFailed", ...again }, this.#env);
    const why = decision.settlement === settlement ? cause : "writeFailed";
    this.schedule(active, decision, why);
    this.#env.wake();
  }
}
