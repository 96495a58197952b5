/**
 * The rules of the simulation for each call of a worker.
 *
 * @module
 */

import type { Settlement } from "../../transports/kit/transport.ts";
import type { Delivered, HandlerCall, SettleCall } from "./delivered.ts";
import { checkSettlement } from "./settlement_rules.ts";
import type { SimSubscription } from "./subscription.ts";
import type { Host } from "./simulated_broker.ts";

/** After this time without an answer the worker may count on none, in milliseconds. */
const TIMEOUT_MS = 30_000;

/** A write that has waited so long is blocked, in milliseconds. */
const BLOCKED_AFTER_MS = 100;

/** Checks every call of the worker to the transport or to a handler. */
export class Rules {
  readonly #host: Host;

  constructor(host: Host) {
    this.#host = host;
  }

  broken(rule: string, detail: string): void {
    this.#host.simulated.log.broken(rule, `${this.#host.name}: ${detail}`);
  }

  /** The client called its transport. */
  called(what: string): void {
    this.#host.simulated.log.step(this.#host.name, `calls ${what}`);
    if (this.#host.closed) this.broken("nothing after close", `called ${what}`);
  }

  receive(subscription: SimSubscription, max: number, waitMs: number): void {
    this.called(`receive(${max}, ${waitMs})`);
    const { simulated } = this.#host;
    if (subscription.options.receiving.aborted) {
      this.broken("no receive after the end of receiving", `receive(${max}, ${waitMs})`);
    }
    const { nowMs, steps } = simulated.time;
    if (nowMs < subscription.quietUntilMs && steps > subscription.failedInStep) {
      this.broken("a failed receive is followed by a pause", `receive(${max}, ${waitMs})`);
    }
    if (!(max >= 1)) this.broken("receive asks for something", `receive(${max}, ${waitMs})`);
    const alive = [...subscription.receives].filter((receive) => !receive.givenUp);
    if (alive.length >= subscription.maxConcurrentReceives) {
      this.broken(
        "receives ≤ maxConcurrentReceives",
        `${alive.length + 1} of ${subscription.maxConcurrentReceives}`,
      );
    }
    const asked = alive.reduce((sum, receive) => sum + receive.max, max);
    const slots = subscription.delivered.filter((delivered) => delivered.inSlot(nowMs)).length;
    const { concurrency, flow } = this.#host;
    if (flow) flow.receives(subscription, asked);
    else if (asked + slots > concurrency + lookAheadOf(this.#host)) {
      const detail = `${asked} asked for, ${slots} in slots, concurrency ${concurrency}`;
      this.broken("receive asks for free slots only", detail);
    }
  }

  resize(subscription: SimSubscription, window: number): void {
    this.called(`resize(${window})`);
    if (!Number.isInteger(window) || window < 1) this.broken("a window is at least 1", `${window}`);
    if (subscription.options.receiving.aborted) {
      this.broken("no resize after the end of receiving", `${window}`);
    }
  }

  taken({ item, reconciled }: Delivered): void {
    if (reconciled < item.counted) {
      const detail = `#${item.message.serial}: ${reconciled} after ${item.counted}`;
      this.broken("the count never goes down", detail);
    }
    item.counted = reconciled;
  }

  settle(subscription: SimSubscription, delivered: Delivered, settlement: Settlement): SettleCall {
    const { simulated, name, closed } = this.#host;
    const { nowMs } = simulated.time;
    const what = `settle(${delivered}, ${describe(settlement)})`;
    simulated.log.step(name, `calls ${what}`);
    simulated.log.seen.add(`settlement ${settlement.kind}`);
    if (closed && !delivered.late) this.broken("nothing after close", what);
    // Within one step the worker may not have seen the answer yet.
    if (delivered.lost && delivered.lostInStep < simulated.time.steps) {
      this.broken("no settle after lost()", what);
    }
    if (nowMs >= delivered.untilMs) {
      this.broken(
        "no settle after the lease",
        `${what}, lease over for ${nowMs - delivered.untilMs} ms`,
      );
    }
    if (delivered.lease.overdue) this.broken("a lease is extended in time", what);
    delivered.lease.waits();
    const last = delivered.settles.at(-1);
    const { writeFailed, shutdown } = simulated.plan.policy;
    const isAgain = writeFailed.kind === "again" && last?.answer === "write failed" &&
      describe(last.settlement) === describe(settlement);
    const mayBeAnother = delivered.settles.every(({ settlement }) =>
      describe(settlement) === describe(last!.settlement)
    );
    if (isAgain) {
      // The same write once more, however often.
    } else if (last && (last.answer !== "write failed" || !mayBeAnother)) {
      this.broken(
        "no second settle",
        `${what}, before: ${describe(last.settlement)}, ${last.answer}`,
      );
    } else if (last) {
      const kept = writeFailed.kind === "again" ? "return" : writeFailed.kind;
      if (settlement.kind !== kept && settlement.kind !== shutdown) {
        this.broken("a failed write keeps the original", what);
      }
    } else {
      checkSettlement(
        this.#host,
        delivered,
        settlement,
        (rule, detail) => this.broken(rule, `${what}${detail}`),
      );
    }
    const call: SettleCall = {
      settlement,
      atMs: simulated.time.nowMs,
      handled: settlement.kind === "ack" && delivered.handler?.state === "returned",
      unclear: delivered.endsLate(simulated.time),
      prompt: delivered.prompt(simulated.time),
      answer: "none",
      answeredAtMs: NaN,
    };
    delivered.settles.push(call);
    // A pause returns all that waits at once, and so does the end of the look-ahead.
    if (this.#host.flow || lookAheadOf(this.#host) > 0) return call;
    const { concurrency, options: { prefetch = concurrency } } = this.#host;
    // Blocked writes have a bound of their own, which no history is long enough to reach.
    const isBlocked = ({ settlement, atMs, answer }: SettleCall): boolean =>
      writeFailed.kind === "again" &&
      ["retry", "release", "deadLetter"].includes(settlement.kind) &&
      (answer === "write failed" || simulated.time.nowMs >= atMs + BLOCKED_AFTER_MS);
    const open =
      subscription.delivered.filter(({ settles, surplus }) =>
        !surplus && !settles.some(isBlocked) &&
        settles.some(({ answer, atMs, prompt }) =>
          prompt && answer === "none" && simulated.time.nowMs < atMs + TIMEOUT_MS
        )
      ).length;
    if (open > concurrency + prefetch) {
      this.broken("settles ≤ concurrency + prefetch", `${open} of ${concurrency + prefetch}`);
    }
    return call;
  }

  answered(delivered: Delivered, call: SettleCall, answer: SettleCall["answer"]): void {
    const { simulated, name, alive } = this.#host;
    if (!alive) return;
    call.answer = answer;
    call.answeredAtMs = simulated.time.nowMs;
    if (answer === "write failed") delivered.lease.known(delivered.untilMs);
    else delivered.done = true;
    simulated.log.step(name, `gets ${answer}: settle(${delivered}, ${describe(call.settlement)})`);
  }

  extend(delivered: Delivered): void {
    const what = `extend(${delivered})`;
    this.called(what);
    delivered.lease.waits();
    if (delivered.lost) this.broken("no extend after lost()", what);
    const last = delivered.settles.at(-1);
    if (last && last.answer !== "write failed") this.broken("no extend after settle", what);
  }

  extended(delivered: Delivered, untilMs: number | null): void {
    const { simulated, name } = this.#host;
    const leftMs = untilMs === null ? null : untilMs - this.#host.wallMs;
    simulated.log.step(
      name,
      `gets extend(${delivered}): ${leftMs === null ? "lost" : `${leftMs} ms`}`,
    );
    // An answer that comes after the settle is not looked at.
    const last = delivered.settles.at(-1);
    if (last && last.answer !== "write failed") return;
    const { nowMs } = simulated.time;
    if (nowMs >= delivered.untilMs) delivered.doubtful = true;
    if (leftMs === null) {
      delivered.lost = true;
      delivered.lostInStep = simulated.time.steps;
    } else delivered.untilMs = nowMs + leftMs;
    if (!delivered.doubtful) delivered.lease.known(delivered.untilMs);
  }

  /** The answer was an error: the worker has to ask again. */
  extendFailed(delivered: Delivered): void {
    this.#host.simulated.log.step(this.#host.name, `gets an error: extend(${delivered})`);
    delivered.lease.known(delivered.untilMs);
  }

  /** A lease ended at the broker. */
  leaseEnds(delivered: Delivered): void {
    const last = delivered.settles.at(-1);
    if (!this.#host.alive || delivered.lost || (last && last.answer !== "write failed")) return;
    if (delivered.lease.overdue) this.broken("a lease is extended in time", String(delivered));
  }

  handlerStarts(
    subscription: SimSubscription,
    delivered: Delivered,
    attempt: number,
    timeoutMs: number,
  ): HandlerCall {
    const { simulated, name } = this.#host;
    const { nowMs } = simulated.time;
    simulated.log.step(name, `handler of ${delivered}, attempt ${attempt}`);
    if (delivered.handler && !delivered.handler.held && !delivered.wasTurnedAway(nowMs)) {
      this.broken("one handler a delivery", String(delivered));
    }
    if (!delivered.dispatchable && !simulated.faults.healed) {
      this.broken("only messages with a handler are handled", String(delivered));
    }
    if (delivered.settles.length > 0 || delivered.lost || nowMs >= delivered.untilMs) {
      this.broken("only active deliveries are handled", String(delivered));
    }
    if (delivered.neverSettled) {
      this.broken("no handler for the author of a crash", String(delivered));
    }
    if (attempt !== delivered.reconciled + 1) {
      this.broken("attempt = count + 1", `${delivered}, attempt ${attempt}`);
    }
    const call: HandlerCall = {
      startedAtMs: nowMs,
      timeoutMs,
      state: "running",
      final: false,
      endedAtMs: NaN,
      endedInStep: -1,
    };
    const beside = subscription.ofItsWorker.flatMap((one) => one.delivered)
      .find((other) => {
        if (other === delivered || !other.atWork(nowMs)) return false;
        if (other.mayJoin && delivered.mayJoin) return false;
        const isLongJob = nowMs - other.handler!.startedAtMs >= 30_000;
        return [other, delivered].some((one) =>
          one.isSuspect && !(isLongJob && (one.mayOverlap || one.mayJoin))
        );
      });
    if (beside) this.broken("a suspect runs alone", `${delivered} beside ${beside}`);
    delivered.handler = call;
    const running =
      subscription.delivered.filter((other) =>
        other.handler?.state === "running" && other.inSlot(nowMs)
      ).length;
    const { concurrency, flow } = this.#host;
    if (!flow && running > concurrency) {
      this.broken("handlers ≤ concurrency", `${running} of ${concurrency}`);
    }
    return call;
  }
}

/** The most messages that a worker may take ahead of its handlers. */
export function lookAheadOf({ options: { prefetch = 0 }, simulated }: Host): number {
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
