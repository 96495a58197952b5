/**
 * Checks that a simulated worker chose the right settlement for what happened to a delivery.
 * `Rules.settle` calls this for the first settlement of each delivery.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import { type Delivered, isDeadLetterOff } from "./delivered.ts";
import { mayDrop } from "./may_drop.ts";
import { attemptsOf, recordedAttemptsOf, serialOf } from "./message.ts";
import type { Host } from "./simulated_broker.ts";

/** Calls `reportViolation` for each rule that the settlement breaks. */
export function checkSettlement(
  { simulated, options, flow }: Host,
  delivered: Delivered,
  settlement: Settlement,
  reportViolation: (rule: string, detail: string) => void,
): void {
  const { nowMs, steps } = simulated.time;
  const { message } = delivered.item;
  // `reconciled` is the number of attempts that the message had used before this delivery.
  const { handler, reconciled, delivery } = delivered;
  // If the handler returned in this step of virtual time, the worker may not have seen that yet.
  if (delivered.handled && settlement.kind !== "ack" && handler!.endedInStep < steps) {
    reportViolation("a handled message is acknowledged", "");
  }
  const isWhileHandlerRuns = handler?.state === "running" && settlement.kind !== "return" &&
    settlement.kind !== "leave" && nowMs < handler.startedAtMs + handler.timeoutMs;
  if (isWhileHandlerRuns) reportViolation("no settlement while the handler runs", "");
  // The worker has a handler for a `dispatchable` message, but must not run it if the message is
  // blamed for crashing workers (`neverSettled`).
  if (settlement.kind === "return" && delivered.dispatchable && !delivered.neverSettled) {
    if (handler === null && !settlement.unstarted) {
      reportViolation("what only waited goes back as such", "");
    }
  }
  const isUncountedRetry = settlement.kind === "retry" && settlement.attempts === reconciled;
  const usesAttempt = !isUncountedRetry &&
    !["release", "return", "leave"].includes(settlement.kind);
  // Flow control (pauses, rate limits, circuit breakers) must not cost a message any attempts.
  if (flow && delivered.dispatchable && !delivered.neverSettled) {
    const endedInTime = handler !== null &&
      handler.endedAtMs < handler.startedAtMs + handler.timeoutMs;
    if (usesAttempt && (delivered.waits || (handler?.deferred && endedInTime))) {
      reportViolation("waiting uses no attempt", "");
    }
    const isOrdered = delivery.orderingUnit !== undefined ||
      simulated.plan.flow!.byKey?.perKey === 1;
    // A _probe_, the trial run that tests an open circuit, uses no attempt if it fails. But an
    // ordered message blocks later ones, so after repeated probes or 429s its failure may count.
    const mayCountProbe = isOrdered &&
      delivered.turnedAway >= Math.max(2, options.maxAttempts ?? 3);
    if (
      usesAttempt && handler?.probe && handler.state === "threw" && !handler.isNonRetriable &&
      !mayCountProbe
    ) {
      reportViolation("a probe uses no attempt", "");
    }
    // If the broker counts requeues, flow control may `retry` or `release` a message that never
    // started only on its first delivery. `floor` is the broker's count of earlier deliveries.
    const isRequeuedUnstarted = handler === null &&
      (isUncountedRetry || settlement.kind === "release");
    if (
      isRequeuedUnstarted && simulated.plan.broker.returnCounts &&
      (delivery.counting.floor ?? 0) > 0
    ) {
      reportViolation("where a return counts, a limit gives back once", "");
    }
    // A message that only has to wait may be retried with its attempt count unchanged. `held` and
    // `deferred` mean that its handler threw a `DependencyError` or a `DeferError`.
    const mayWait = handler === null || handler.held || handler.deferred || handler.wasProbe;
    if (isUncountedRetry && mayWait && (attemptsOf(settlement.body) ?? 0) === reconciled) return;
  }
  switch (settlement.kind) {
    case "ack":
      if (handler?.state === "returned" || mayDrop(options, simulated.plan.policy, delivered)) {
        return;
      }
      return reportViolation("no acknowledgement without a reason", "");
    case "retry": {
      if (simulated.plan.policy.retry === "impossible") {
        reportViolation("no retry that the broker cannot take", "");
      }
      const attemptsInBody = attemptsOf(settlement.body);
      const expectedInBody = delivered.kind === "poison"
        ? attemptsOf(delivery.body)
        : reconciled + 1;
      if (settlement.attempts !== reconciled + 1 || attemptsInBody !== expectedInBody) {
        reportViolation("a retry counts one", `, attempts in the body ${attemptsInBody}`);
      }
      if (serialOf(settlement.body) !== message.serial) {
        reportViolation("a retry is the message", "");
      }
      // A retry at `maxAttempts` would give the next handler an attempt number above the limit.
      if (settlement.attempts >= (options.maxAttempts ?? 3)) {
        reportViolation("no retry at the cap", "");
      }
      return;
    }
    case "deadLetter":
      // Redis dead-letters poison whatever the options say.
      if (
        isDeadLetterOff(options, simulated.plan.policy) &&
        !isAlwaysKept(delivered, simulated.plan.policy)
      ) {
        reportViolation("no record while dead letters are off", "");
      }
      if (serialOf(settlement.record) !== message.serial) {
        reportViolation("a record is the message", "");
      }
      if (!hasCorrectAttempts(delivered, settlement.record)) {
        reportViolation("a record tells the count", "");
      }
      return;
    default:
      return;
  }
}

function isAlwaysKept({ kind }: Delivered, { poison }: SettlementPolicy): boolean {
  return kind === "poison" && poison.off === "deadLetter";
}

/**
 * Checks the attempt count in a dead-letter record. The current delivery counts if it failed, but
 * not if no handler could have run. For an unknown URN, that depends on `onUnknownUrn`.
 */
function hasCorrectAttempts(
  delivered: Delivered,
  record: Uint8Array,
): boolean {
  const { kind, reconciled } = delivered;
  const attempts = recordedAttemptsOf(record);
  switch (kind) {
    case "gated":
      return attempts === null;
    case "poison":
      return attempts === reconciled;
    case "unknown":
      return attempts === reconciled || attempts === reconciled + 1;
    default:
      // A message that is dead-lettered for crashing workers does not run, so it uses no attempt.
      return attempts === reconciled + (delivered.neverSettled ? 0 : 1);
  }
}
