/**
 * Checks each call that a simulated worker makes to its transport or to a handler.
 *
 * The simulated transport and handlers report every call and response to `Rules`. It updates the
 * delivery's record (`Delivered`), and logs any broken rule, which fails the run. A _step_ is one
 * event in virtual time (see `time.ts`). A worker may not yet have seen a response from the
 * current step, so several rules apply only from the next step.
 *
 * @module
 */

import type { Settlement } from "../../transports/kit/transport.ts";
import { checkDefaultBackoff, checkStopInBackoff } from "./backoff_rules.ts";
import type { Delivered, HandlerCall, SettleCall } from "./delivered.ts";
import { serialOf } from "./message.ts";
import { checkSettlement } from "./settlement_rules.ts";
import type { SimSubscription } from "./subscription.ts";
import type { Host } from "./simulated_broker.ts";

/** The worker may give up on a call that has had no response for this long. */
const CALL_TIMEOUT_MS = 30_000;

/** A write that has been pending for this long counts as blocked. */
const BLOCKED_AFTER_MS = 100;

/** The rules for one process. Each method is named after the call or event that it checks. */
export class Rules {
  readonly #host: Host;

  constructor(host: Host) {
    this.#host = host;
  }

  /** Logs a violation of `rule`, without throwing. */
  reportViolation(rule: string, detail: string): void {
    this.#host.simulated.log.violation(rule, `${this.#host.name}: ${detail}`);
  }

  /** Logs a call to the transport, and checks that the client has not closed yet. */
  called(callText: string): void {
    this.#host.simulated.log.step(this.#host.name, `calls ${callText}`);
    if (this.#host.closed) this.reportViolation("nothing after close", `called ${callText}`);
  }

  /** A worker may request only as many messages as it has free handler slots, plus its prefetch. */
  receive(subscription: SimSubscription, max: number, waitMs: number): void {
    this.called(`receive(${max}, ${waitMs})`);
    const { simulated } = this.#host;
    if (subscription.options.receiving.aborted) {
      this.reportViolation("no receive after the end of receiving", `receive(${max}, ${waitMs})`);
    }
    const { nowMs, steps } = simulated.time;
    if (nowMs < subscription.backoffUntilMs && steps > subscription.failedInStep) {
      this.reportViolation("a failed receive is followed by a pause", `receive(${max}, ${waitMs})`);
    }
    if (!(max >= 1)) {
      this.reportViolation("receive asks for something", `receive(${max}, ${waitMs})`);
    }
    const pendingReceives = [...subscription.receives].filter((receive) => !receive.givenUp);
    if (pendingReceives.length >= subscription.maxConcurrentReceives) {
      this.reportViolation(
        "receives ≤ maxConcurrentReceives",
        `${pendingReceives.length + 1} of ${subscription.maxConcurrentReceives}`,
      );
    }
    const requested = pendingReceives.reduce((sum, receive) => sum + receive.max, max);
    const usedSlots = subscription.delivered.filter((delivered) => delivered.inSlot(nowMs)).length;
    const { concurrency, flow } = this.#host;
    // Keys and batches change how much a worker may request, so flow control has its own check.
    if (flow) flow.checkReceive(subscription, requested);
    else if (requested + usedSlots > concurrency + maxPrefetchOf(this.#host)) {
      const detail = `${requested} asked for, ${usedSlots} in slots, concurrency ${concurrency}`;
      this.reportViolation("receive asks for free slots only", detail);
    }
  }

  resize(subscription: SimSubscription, window: number): void {
    this.called(`resize(${window})`);
    if (!Number.isInteger(window) || window < 1) {
      this.reportViolation("a window is at least 1", `${window}`);
    }
    if (subscription.options.receiving.aborted) {
      this.reportViolation("no resize after the end of receiving", `${window}`);
    }
  }

  /** Checks that a message's count of earlier deliveries (`reconciled`) never decreases. */
  taken({ item, reconciled }: Delivered): void {
    if (reconciled < item.counted) {
      const detail = `#${item.message.serial}: ${reconciled} after ${item.counted}`;
      this.reportViolation("the count never goes down", detail);
    }
    item.counted = reconciled;
  }

  /** Checks and records a settle. Pass the returned record to `answered` with the response. */
  settle(subscription: SimSubscription, delivered: Delivered, settlement: Settlement): SettleCall {
    const { simulated, name, closed } = this.#host;
    const { nowMs } = simulated.time;
    const callText = `settle(${delivered}, ${describe(settlement)})`;
    simulated.log.step(name, `calls ${callText}`);
    simulated.log.seen.add(`settlement ${settlement.kind}`);
    // A `arrivedAfterRun` delivery arrived after its run had finished, so it may be settled after the close.
    if (closed && !delivered.arrivedAfterRun) this.reportViolation("nothing after close", callText);
    // If an extension reported the loss in this step, the worker may not have seen it yet.
    if (delivered.lost && delivered.lostInStep < simulated.time.steps) {
      this.reportViolation("no settle after lost()", callText);
    }
    const mayBeLate = settlement.kind === "ack" && simulated.plan.policy.acceptsLateAck;
    if (nowMs >= delivered.leaseEndMs && !mayBeLate) {
      this.reportViolation(
        "no settle after the lease",
        `${callText}, lease over for ${nowMs - delivered.leaseEndMs} ms`,
      );
    }
    if (delivered.lease.overdue) this.reportViolation("a lease is extended in time", callText);
    delivered.lease.stopCountdown(); // No extension is due while the settle is pending.

    // A delivery is settled once, unless the write of its copy or dead letter fails. The worker may
    // then repeat that write if the policy is `again`. It may also fall back, once, to a settlement
    // that keeps the original message: `return` or `leave`. On Pulsar's shared subscriptions, it
    // first tries to replace a refused dead letter with a delayed copy.
    const previous = delivered.settles.at(-1);
    const { writeFailed, shutdown } = simulated.plan.policy;
    const isRepeatedWrite = writeFailed.kind === "again" && previous?.answer === "write failed" &&
      describe(previous.settlement) === describe(settlement);
    const hasNotFallenBack = previous?.replacesDeadLetter ||
      delivered.settles.every(({ settlement }) =>
        describe(settlement) === describe(previous!.settlement)
      );
    const copyDelayMs = writeFailed.kind === "again" ? undefined : writeFailed.copyDelayMs;
    const needsCopy = copyDelayMs !== undefined && previous?.answer === "write failed" &&
      previous.settlement.kind === "deadLetter" && delivered.kind !== "gated" &&
      !delivered.neverSettled;
    // A shutdown ends receiving, and has no time for the copy.
    const replacesDeadLetter = needsCopy &&
      (settlement.kind === "retry" || !subscription.options.receiving.aborted);
    if (isRepeatedWrite) {
      // The same write may be repeated any number of times.
    } else if (replacesDeadLetter) {
      simulated.log.seen.add("copy for a refused dead letter");
      const isDelayedCopy = settlement.kind === "retry" && settlement.delayMs === copyDelayMs &&
        settlement.attempts === delivered.reconciled &&
        serialOf(settlement.body) === delivered.item.message.serial;
      if (!isDelayedCopy) this.reportViolation("a copy replaces a refused dead letter", callText);
    } else if (previous && (previous.answer !== "write failed" || !hasNotFallenBack)) {
      this.reportViolation(
        "no second settle",
        `${callText}, before: ${describe(previous.settlement)}, ${previous.answer}`,
      );
    } else if (previous) {
      const fallbackKind = writeFailed.kind === "again" ? "return" : writeFailed.kind;
      if (settlement.kind !== fallbackKind && settlement.kind !== shutdown) {
        this.reportViolation("a failed write keeps the original", callText);
      }
    } else {
      checkSettlement(
        this.#host,
        delivered,
        settlement,
        (rule, detail) => this.reportViolation(rule, `${callText}${detail}`),
      );
      if (settlement.kind === "retry") {
        checkDefaultBackoff(subscription, delivered, settlement.delayMs);
      }
      checkStopInBackoff(subscription, delivered, settlement);
    }
    const call: SettleCall = {
      settlement,
      replacesDeadLetter,
      atMs: simulated.time.nowMs,
      handled: settlement.kind === "ack" && delivered.handler?.state === "returned",
      unclear: delivered.endsLate(simulated.time),
      prompt: delivered.prompt(simulated.time),
      answer: "none",
      answeredAtMs: NaN,
    };
    delivered.settles.push(call);
    // Check the number of pending settles that the worker made without a delay (`prompt`). Workers
    // with flow control or prefetching are exempt, because they requeue all waiting messages
    // together when they pause or stop prefetching.
    if (this.#host.flow || maxPrefetchOf(this.#host) > 0) return call;
    const { concurrency, options: { prefetch = concurrency } } = this.#host;
    // Blocked writes have a separate limit, which no simulated run is long enough to reach.
    const isBlocked = ({ settlement, atMs, answer }: SettleCall): boolean =>
      writeFailed.kind === "again" &&
      ["retry", "release", "deadLetter"].includes(settlement.kind) &&
      (answer === "write failed" || simulated.time.nowMs >= atMs + BLOCKED_AFTER_MS);
    const pendingSettleCount =
      subscription.delivered.filter(({ settles, surplus }) =>
        !surplus && !settles.some(isBlocked) &&
        settles.some(({ answer, atMs, prompt }) =>
          prompt && answer === "none" && simulated.time.nowMs < atMs + CALL_TIMEOUT_MS
        )
      ).length;
    if (pendingSettleCount > concurrency + prefetch) {
      this.reportViolation(
        "settles ≤ concurrency + prefetch",
        `${pendingSettleCount} of ${concurrency + prefetch}`,
      );
    }
    return call;
  }

  /** Records the response to a settle, unless the process has been killed. */
  answered(delivered: Delivered, call: SettleCall, answer: SettleCall["answer"]): void {
    const { simulated, name, alive } = this.#host;
    if (!alive) return;
    call.answer = answer;
    call.answeredAtMs = simulated.time.nowMs;
    // After a failed write the worker still has the delivery, and must extend its lease again.
    if (answer === "write failed") delivered.lease.startCountdown(delivered.leaseEndMs);
    else delivered.done = true;
    simulated.log.step(name, `gets ${answer}: settle(${delivered}, ${describe(call.settlement)})`);
  }

  extend(delivered: Delivered): void {
    const callText = `extend(${delivered})`;
    this.called(callText);
    delivered.lease.stopCountdown();
    if (delivered.lost) this.reportViolation("no extend after lost()", callText);
    const lastSettle = delivered.settles.at(-1);
    if (lastSettle && lastSettle.answer !== "write failed") {
      this.reportViolation("no extend after settle", callText);
    }
  }

  /** Records an extension's response: the new wall-clock expiry, or null if the lease is lost. */
  extended(delivered: Delivered, untilMs: number | null): void {
    const { simulated, name } = this.#host;
    const remainingMs = untilMs === null ? null : untilMs - this.#host.wallMs;
    simulated.log.step(
      name,
      `gets extend(${delivered}): ${remainingMs === null ? "lost" : `${remainingMs} ms`}`,
    );
    // The worker ignores a response that arrives after it has settled the delivery.
    const lastSettle = delivered.settles.at(-1);
    if (lastSettle && lastSettle.answer !== "write failed") return;
    const { nowMs } = simulated.time;
    // After the old expiry, the worker may or may not still accept the response.
    if (nowMs >= delivered.leaseEndMs) delivered.isLeaseUncertain = true;
    if (remainingMs === null) {
      delivered.lost = true;
      delivered.lostInStep = simulated.time.steps;
    } else delivered.leaseEndMs = nowMs + remainingMs;
    if (!delivered.isLeaseUncertain) delivered.lease.startCountdown(delivered.leaseEndMs);
  }

  /** Records a failed extension, which the worker must retry. */
  extendFailed(delivered: Delivered): void {
    this.#host.simulated.log.step(this.#host.name, `gets an error: extend(${delivered})`);
    delivered.lease.startCountdown(delivered.leaseEndMs);
  }

  /** A lease has expired at the broker. Checks that the worker was not late in extending it. */
  leaseEnds(delivered: Delivered): void {
    const lastSettle = delivered.settles.at(-1);
    if (
      !this.#host.alive || delivered.lost || (lastSettle && lastSettle.answer !== "write failed")
    ) return;
    if (delivered.lease.overdue) {
      this.reportViolation("a lease is extended in time", String(delivered));
    }
  }

  /** Checks that a handler may start, and returns a record for the caller to complete. */
  handlerStarts(
    subscription: SimSubscription,
    delivered: Delivered,
    attempt: number,
    timeoutMs: number,
  ): HandlerCall {
    const { simulated, name } = this.#host;
    const { nowMs } = simulated.time;
    simulated.log.step(name, `handler of ${delivered}, attempt ${attempt}`);
    // A handler may run again after a `DependencyError` (`held`), a 429, a failed circuit probe
    // or an in-place retry.
    const { handler: last } = delivered;
    if (last && !last.held && !last.isRetriedInPlace && !delivered.wasTurnedAway(nowMs)) {
      this.reportViolation("one handler a delivery", String(delivered));
    }
    // Once the faults are off (`healed`), a last worker also handles the unknown URN.
    if (!delivered.dispatchable && !simulated.faults.healed) {
      this.reportViolation("only messages with a handler are handled", String(delivered));
    }
    if (delivered.settles.length > 0 || delivered.lost || nowMs >= delivered.leaseEndMs) {
      this.reportViolation("only active deliveries are handled", String(delivered));
    }
    if (delivered.neverSettled) {
      this.reportViolation("no handler for the author of a crash", String(delivered));
    }
    if (attempt !== delivered.reconciled + 1) {
      this.reportViolation("attempt = count + 1", `${delivered}, attempt ${attempt}`);
    }
    const call: HandlerCall = {
      startedAtMs: nowMs,
      timeoutMs,
      state: "running",
      isNonRetriable: false,
      endedAtMs: NaN,
      endedInStep: -1,
    };
    // A suspect (a message that may have crashed a worker) must run alone, with two exceptions:
    // - Suspects that have never crashed a worker while alone (`mayJoin`) may run as a group.
    // - Once a handler has run for 30 s, another may start alongside it, if each suspect among the
    //   two has `mayOverlap` (one more crash cannot dead-letter it) or `mayJoin`.
    const conflicting = subscription.workerSubscriptions.flatMap((sibling) => sibling.delivered)
      .find((other) => {
        if (other === delivered || !other.atWork(nowMs)) return false;
        if (other.mayJoin && delivered.mayJoin) return false;
        const isLongJob = nowMs - other.handler!.startedAtMs >= 30_000;
        return [other, delivered].some((candidate) =>
          candidate.isSuspect && !(isLongJob && (candidate.mayOverlap || candidate.mayJoin))
        );
      });
    if (conflicting) {
      this.reportViolation("a suspect runs alone", `${delivered} beside ${conflicting}`);
    }
    delivered.handler = call;
    const runningCount =
      subscription.delivered.filter((other) =>
        other.handler?.state === "running" && other.inSlot(nowMs)
      ).length;
    const { concurrency, flow } = this.#host;
    if (!flow && runningCount > concurrency) {
      this.reportViolation("handlers ≤ concurrency", `${runningCount} of ${concurrency}`);
    }
    return call;
  }
}

/** Returns how many messages a worker may prefetch: 0 if the broker's policy allows none. */
export function maxPrefetchOf({ options: { prefetch = 0 }, simulated }: Host): number {
  const { maxLookAhead = 0 } = simulated.plan.policy;
  return maxLookAhead && Math.max(maxLookAhead, prefetch);
}

function describe(settlement: Settlement): string {
  switch (settlement.kind) {
    case "retry":
      return `retry, attempts ${settlement.attempts}, delay ${settlement.delayMs}`;
    case "release":
      return `release, delay ${settlement.delayMs}`;
    case "deadLetter":
      return `dead letter on ${settlement.queue}, ${settlement.reason}`;
    default:
      return settlement.kind;
  }
}
