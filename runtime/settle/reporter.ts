/**
 * Makes the events of a client.
 *
 * @module
 */

import { isObject } from "../../core/fold.ts";
import { textOf } from "../../core/text.ts";
import { asError, orUndefined } from "../../core/thrown.ts";
import { describeVersion, gatedRoute } from "../../core/version_gate.ts";
import { withLogHint } from "../api/log_hint.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decide.ts";
import type { ConsumeResult } from "../api/run_options.ts";
import type { BabelQueueEvent, DropReason, EventSubject, WarningCode } from "../api/events.ts";
import type { ExaminationWarning } from "../delivery/examine.ts";
import { looksLikeTimestamp } from "../api/publish_options.ts";
import { brokerWaitMs } from "../api/retry.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Names the case of a `promiseLimited`. */
type Case = Pick<Extract<BabelQueueEvent, { type: "warning" }>, "exception">;

/** Most URNs whose once-only warnings are remembered. */
const MAX_MEMORY = 10_000;

/** Ends the warning of a delay that was cut. */
const HINT = "; the option 'companion' allows any delay, unless the message must stay in order";

type WithoutSubject<Event> = Event extends EventSubject ? Omit<Event, keyof EventSubject> : never;

/** Counts of outcomes, while they rise. */
export type Counts = { -readonly [Name in keyof ConsumeResult]: ConsumeResult[Name] };

/** Turns what happens to a delivery into events and counts. */
export class Reporter {
  readonly counts: Counts = {
    handled: 0,
    failed: 0,
    retried: 0,
    deadLettered: 0,
    dropped: 0,
    released: 0,
    returned: 0,
  };
  readonly #env: DeliveryEnvironment;

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  outcome(active: ActiveDelivery, outcome: Outcome): void {
    switch (outcome.kind) {
      case "handled": {
        if (active.run?.isSkipped) return this.emit(active, { level: "info", type: "tickSkipped" });
        this.counts.handled++;
        if (!this.#env.hub.listening) return;
        const { queue, urn, messageId, attempt } = active.eventFields();
        const durationMs = this.#durationMs(active);
        return this.#env.hub.emit({
          level: "info",
          type: "handled",
          durationMs,
          queue,
          urn,
          messageId,
          attempt,
        });
      }
      case "failed":
      case "neverSettled":
        this.counts.failed++;
        return this.emit(active, {
          level: "warn",
          type: "failed",
          error: outcome.error,
          durationMs: this.#durationMs(active),
        });
      case "deferred":
      case "paused":
        if (!("error" in outcome)) return;
        return this.emit(active, { level: "info", type: "deferred", error: outcome.error });
      case "unknown_urn":
        return this.#unknownUrn(active.eventFields());
      case "poison":
        return this.emit(active, { level: "warn", type: "poison", cause: outcome.cause });
      case "gated": {
        const version = describeVersion(outcome.version);
        return this.emit(active, {
          level: "warn",
          type: "gated",
          version,
          route: gatedRoute(version),
        });
      }
      case "writeFailed":
      case "shutdown":
      case "surplus":
        return;
    }
  }

  #unknownUrn(subject: EventSubject): void {
    const { hub, router } = this.#env;
    const hint = (): string => {
      const near = router.nearestUrn(subject.urn, subject.queue);
      return near === undefined ? "" : `the nearest URN with a handler is '${near}'`;
    };
    hub.emit(withLogHint({ level: "warn", type: "unknown_urn", ...subject }, hint));
  }

  #durationMs(active: ActiveDelivery): number {
    return this.#env.clock.elapsed() - active.startedAtMs;
  }

  /** The answer to a settle. */
  answered(
    active: ActiveDelivery,
    settlement: Settlement,
    cause: SettleCause,
    answer: "settled" | "expired",
  ): void {
    if (answer === "expired") this.emit(active, { level: "warn", type: "expired" });
    else this.#settled(active, settlement, cause);
  }

  #settled(active: ActiveDelivery, settlement: Settlement, cause: SettleCause): void {
    switch (settlement.kind) {
      case "ack":
        if (cause === "handled") return;
        this.counts.dropped++;
        if (cause === "unknown_urn") this.#warnOfLaravelJob(active, "dropped");
        return this.emit(active, { level: "warn", type: "dropped", reason: cause as DropReason });
      case "retry":
      case "release": {
        const type = settlement.kind === "retry" ? "retried" : "released";
        const delayMs = this.#waitOf(settlement, active);
        this.#warnOfTimestamp(active, delayMs);
        this.counts[type]++;
        return this.emit(active, { level: "info", type, delayMs });
      }
      case "return":
        if (cause === "deferred" && settlement.unstarted) {
          return this.#settled(active, { kind: "release", delayMs: 0 }, cause);
        }
        this.counts.returned++;
        if (
          cause === "shutdown" || cause === "writeFailed" || cause === "paused" ||
          cause === "surplus"
        ) {
          return this.emit(active, { level: "info", type: "returned", cause });
        }
        return this.emit(active, { level: "warn", type: "returned", cause: "retryImpossible" });
      case "leave":
        // The broker takes it back when the subscription closes.
        if (cause === "paused" || cause === "surplus") {
          return this.#settled(active, { kind: "return" }, cause);
        }
        return this.emit(active, { level: "warn", type: "left" });
      case "deadLetter":
        this.counts.deadLettered++;
        if (cause === "unknown_urn") this.#warnOfLaravelJob(active, "dead-lettered");
        return this.emit(active, {
          level: "warn",
          type: "deadLettered",
          reason: settlement.reason,
          deadLetterQueue: settlement.queue,
        });
      case "deadLetterNatively":
        this.counts.deadLettered++;
        return this.emit(active, {
          level: "warn",
          type: "deadLettered",
          reason: "native",
          deadLetterQueue: "",
        });
    }
  }

  #warnOfTimestamp(active: ActiveDelivery, delayMs: number): void {
    if (!looksLikeTimestamp(delayMs, this.#env.clock)) return;
    const text = `a message of '${active.delivery.queue}' will wait for decades, because its ` +
      `delay is ${delayMs} ms; DeferError and RetryAfterError take a duration, so for a ` +
      "timestamp, pass `Math.max(0, timestamp - Date.now())`";
    this.#once("longDelay", text, active);
  }

  /** Warns once for each queue that it takes jobs away from Laravel's workers. */
  #warnOfLaravelJob(active: ActiveDelivery, fate: string): void {
    const { queue, body } = active.delivery;
    if (active.message.messageId !== "" || this.#env.warned.has(`laravelJob ${queue}`)) return;
    const job: unknown = orUndefined(() => JSON.parse(textOf(body) ?? ""));
    if (!isObject(job) || !("displayName" in job && "maxTries" in job)) return;
    const text = `Laravel's own jobs on '${queue}' have no handler here, and are ${fate}; ` +
      `give this worker a queue of its own, or set onUnknownUrn: "release"; ` +
      "but a BabelQueue message that Laravel has delayed on Redis, with ->delay() or later(), is " +
      "such a job too, and no worker can run it: see the guide 'Other languages'";
    this.#once("laravelJob", text, active);
  }

  leaseLost(active: ActiveDelivery, error?: Error): void {
    this.emit(active, { level: "warn", type: "leaseLost", ...(error && { error }) });
  }

  /** Warns once for each queue that a suspect runs, and of the messages that its crash could dead-letter too. */
  suspect(active: ActiveDelivery, waiting: readonly ActiveDelivery[]): void {
    const { queue } = active.delivery;
    if (this.#isFirst(`suspect ${queue}`)) {
      this.warn(
        "suspect",
        "this message may have crashed a worker, so it runs alone or with other suspects",
        active,
      );
    }
    if (!waiting.some(({ delivery }) => delivery.deliveriesLeft === 0)) return;
    const risk = `messages of '${queue}' wait at their last delivery and cannot be copied, so ` +
      "a crash now dead-letters them all; set the broker's delivery limit to maxAttempts + 2 or more";
    this.#once("promiseLimited", risk, active, { exception: "lastDelivery" });
  }

  /** Warns once for each queue that its suspect cannot have the process to itself. */
  warnOfSharedProcess(active: ActiveDelivery): void {
    const risk = "a crash in another queue can dead-letter this message; " +
      "use one process for each queue";
    this.#once("promiseLimited", risk, active, { exception: "sharedProcess" });
  }

  /** Warns once for each queue that a retry has left the order of its key. */
  retryReorders(active: ActiveDelivery): void {
    const { queue } = active.delivery;
    const text =
      `a message of '${queue}' is retried, so later ones of its key can run before it; ` +
      "only SQS FIFO and Service Bus sessions keep the order";
    this.#once("promiseLimited", text, active, { exception: "retryOrder" });
  }

  /** Warns once for each queue that a 429 for one key has paused all of it. */
  pausesQueueForKey(active: ActiveDelivery): void {
    const text = `a RateLimitError with 'keyOnly' pauses all of '${active.delivery.queue}', ` +
      "because no 'rateLimit' has a key for this message";
    this.#once("keyMissing", text, active);
  }

  hookFailed(active: ActiveDelivery, why: string): void {
    this.warn("hookFailed", `the message ends without its onFinalFailure: ${why}`, active);
  }

  writeFailed(active: ActiveDelivery, error: unknown): void {
    this.emit(active, { level: "error", type: "writeFailed", error: asError(error) });
  }

  settleFailed(active: ActiveDelivery, error: unknown): void {
    this.emit(active, { level: "error", type: "settleFailed", error: asError(error) });
  }

  delayCutByLimit(requestedMs: number, active: ActiveDelivery): void {
    const text =
      `a delay of ${requestedMs} ms was cut to the limit of the broker or retry.maxLocalDelayMs${HINT}`;
    this.#once("delayCut", text, active);
  }

  /** A wait in the worker that did not last, because nothing more is received. */
  delayCutByStop(delayMs: number, { kind }: Settlement, active: ActiveDelivery): void {
    if (kind !== "retry" && kind !== "release") return;
    const text = `a delay of ${delayMs} ms was cut, because the worker stops receiving${HINT}`;
    this.#once("delayCut", text, active);
  }

  /** The whole wait of a message, in the worker and at the broker, before it can be delivered again. */
  #waitOf(
    settlement: Extract<Settlement, { kind: "retry" | "release" }>,
    { waitedMs }: ActiveDelivery,
  ): number {
    if ("instead" in settlement) return waitedMs + settlement.delayMs;
    return waitedMs + brokerWaitMs(settlement, this.#env.transport.policy.retryDelay);
  }

  localDelayLimit(limit: number, active: ActiveDelivery): void {
    const text = `${limit} messages are already delayed locally, so a delay was skipped${HINT}`;
    this.#once("localDelayLimit", text, active);
  }

  /** Reports a retry or a release that the worker has made itself, after a wait of `delayMs` milliseconds. */
  runsAgain(subject: EventSubject, { kind }: Settlement, delayMs: number): void {
    const type = kind === "retry" ? "retried" : "released";
    this.counts[type]++;
    this.#env.hub.emit({ level: "info", type, delayMs, ...subject });
  }

  keepsTooMany(active: ActiveDelivery): void {
    const { queue } = active.delivery;
    if (!this.#isFirst(`full ${queue}`)) return;
    const text = `'${queue}' has no room for retries, and the worker can keep no more of them, ` +
      "so other messages run late; raise the limit of the queue";
    this.warn("localDelayLimit", text, active);
  }

  retryFoundNoRoom(active: ActiveDelivery): void {
    const { queue } = active.delivery;
    if (!this.#isFirst(`kept ${queue}`)) return;
    const text = `'${queue}' has no room for a retry, and the worker can keep it ` +
      "no longer, so the message is requeued as it came; raise the limit of the queue";
    this.warn("delayCut", text, active);
  }

  warn(code: WarningCode, message: string, active: ActiveDelivery, more?: Case): void {
    this.#env.hub.emit({
      level: "warn",
      type: "warning",
      code,
      message,
      ...more,
      subject: active.eventFields(),
    });
  }

  /** Emits the warnings of an examination. Some come once for each URN. */
  examined(active: ActiveDelivery, warnings: readonly ExaminationWarning[]): void {
    for (const { code, message, once } of warnings) {
      if (!once || this.#isFirst(`${code} ${active.message.urn}`)) this.warn(code, message, active);
    }
  }

  /** Warns once for each queue, and for each exception to a promise. */
  #once(code: WarningCode, message: string, active: ActiveDelivery, more?: Case): void {
    const key = `${more?.exception ?? code} ${active.delivery.queue}`;
    if (this.#isFirst(key)) this.warn(code, message, active, more);
  }

  #isFirst(key: string): boolean {
    const { warned } = this.#env;
    if (warned.has(key)) return false;
    if (warned.size < MAX_MEMORY) warned.add(key);
    return true;
  }

  /** Emits an event about a delivery. One of the level `info` is not even made while there is no listener. */
  emit(active: ActiveDelivery, event: WithoutSubject<BabelQueueEvent>): void {
    if (event.level === "info" && !this.#env.hub.listening) return;
    this.#env.hub.emit({ ...event, ...active.eventFields() } as BabelQueueEvent);
  }
}
