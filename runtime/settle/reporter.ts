/**
 * Turns what happens to a worker's deliveries into events, warnings and counts. The worker calls
 * `outcome` when a delivery's handling ends, and `answered` when the broker has answered its
 * settlement, such as a retry or a dead letter.
 *
 * @module
 */

import { isObject } from "../../core/fold.ts";
import { textOf } from "../../core/text.ts";
import { asError, orUndefined } from "../../core/thrown.ts";
import { describeVersion, gatedRoute } from "../../core/version_gate.ts";
import { withLogHint } from "../api/log_hint.ts";
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decision.ts";
import type { ConsumeResult } from "../api/run_options.ts";
import type { BabelQueueEvent, DropReason, EventSubject, WarningCode } from "../api/events.ts";
import type { ExaminationWarning } from "../delivery/examine.ts";
import { brokerWaitMs } from "../api/retry.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { dropHint } from "./drop_hint.ts";

/** For a `promiseLimited` warning, says which exception to the library's guarantees applies. */
type WarningDetails = Pick<Extract<BabelQueueEvent, { type: "warning" }>, "exception">;

/** Maximum number of once-only warnings that are remembered. Further ones may repeat. */
const MAX_REMEMBERED_WARNINGS = 10_000;

/** Appended to the warnings about a delay that was shortened. */
const COMPANION_HINT =
  ". To allow delays of any length, set the option 'companion', which adds a store for delayed " +
  "messages. That does not help messages that must stay in order";

type WithoutSubject<Event> = Event extends EventSubject ? Omit<Event, keyof EventSubject> : never;

export type Counts = { -readonly [Name in keyof ConsumeResult]: ConsumeResult[Name] };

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

  /** Reports how a delivery's handling ended. A requeue is reported later, by `answered`. */
  outcome(active: ActiveDelivery, outcome: Outcome): void {
    switch (outcome.kind) {
      case "handled": {
        // A schedule's message (a tick) can end without running its handler.
        if (active.run?.isSkipped) return this.emit(active, { level: "info", type: "tickSkipped" });
        this.counts.handled++;
        if (!this.#env.hub.listening) return;
        const { queue, urn, messageId, attempt } = active.eventFields();
        const durationMs = this.#runDurationMs(active);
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
          durationMs: this.#runDurationMs(active),
        });
      case "deferred":
      case "paused":
        // A pause has an error only if this message's handler asked for the pause.
        if (!("error" in outcome)) return;
        return this.emit(active, { level: "info", type: "deferred", error: outcome.error });
      case "unknown_urn":
        return this.#reportUnknownUrn(active.eventFields());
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

  #reportUnknownUrn(subject: EventSubject): void {
    const { hub, router, choices, options } = this.#env;
    const createHint = (): string => {
      const nearest = router.nearestUrn(subject.urn, subject.queue);
      const mayBeUnwanted = choices.sharesTopics && options.onUnknownUrn === undefined;
      return [
        nearest !== undefined && `the most similar URN with a handler is '${nearest}'`,
        mayBeUnwanted && `to skip every type that has no handler, set 'onUnknownUrn' to "delete"`,
      ].filter(Boolean).join("; ");
    };
    hub.emit(withLogHint({ level: "warn", type: "unknown_urn", ...subject }, createHint));
  }

  #runDurationMs(active: ActiveDelivery): number {
    return this.#env.clock.elapsed() - active.startedAtMs;
  }

  answered(
    active: ActiveDelivery,
    settlement: Settlement,
    cause: SettleCause,
    answer: "settled" | "expired",
  ): void {
    if (answer === "expired") this.emit(active, { level: "warn", type: "expired" });
    else this.#reportSettlement(active, settlement, cause);
  }

  #reportSettlement(active: ActiveDelivery, settlement: Settlement, cause: SettleCause): void {
    switch (settlement.kind) {
      case "ack":
        if (cause === "handled") return;
        this.counts.dropped++;
        if (cause === "unknown_urn") this.#warnOfLaravelJob(active, "dropped");
        return this.#reportDrop(active, cause as DropReason);
      case "retry":
      case "release": {
        const type = settlement.kind === "retry" ? "retried" : "released";
        const delayMs = this.#totalDelayMs(settlement, active);
        this.counts[type]++;
        return this.emit(active, { level: "info", type, delayMs });
      }
      case "return":
        // Near a broker's delivery limit, a deferral is settled as a `return`. Report it as a
        // release, like other deferrals.
        if (cause === "deferred" && settlement.unstarted) {
          return this.#reportSettlement(active, { kind: "release", delayMs: 0 }, cause);
        }
        this.counts.returned++;
        // Any other cause means that a retry or a dead letter could not be built or written.
        return this.emit(active, {
          level: "info",
          type: "returned",
          cause: cause === "shutdown" || cause === "paused" || cause === "surplus"
            ? cause
            : "writeFailed",
        });
      case "leave":
        // The broker takes the message back when the subscription closes, so this is a requeue.
        if (cause === "paused" || cause === "surplus") {
          return this.#reportSettlement(active, { kind: "return" }, cause);
        }
        return this.emit(active, { level: "warn", type: "left" });
      case "deadLetter":
        this.counts.deadLettered++;
        if (cause === "unknown_urn") this.#warnOfLaravelJob(active, "dead-lettered");
        return this.emit(active, {
          level: "warn",
          type: "deadLettered",
          reason: settlement.reason,
          deadLetterQueue: active.delivery.deadLetteredTo ?? settlement.queue,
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

  #reportDrop(active: ActiveDelivery, reason: DropReason): void {
    const event = { level: "warn", type: "dropped", reason, ...active.eventFields() } as const;
    const hint = dropHint(reason, active.message.traceId, this.#env);
    this.#env.hub.emit(withLogHint(event, () => hint));
  }

  /**
   * Warns once per queue that this worker is removing jobs meant for Laravel's workers. With
   * `onUnknownUrn: "release"`, such a job is instead requeued unchanged until a Laravel worker takes
   * it, which can need several deliveries. A job whose `data` is not an object is always
   * dead-lettered.
   */
  #warnOfLaravelJob(active: ActiveDelivery, fate: string): void {
    const { queue, body } = active.delivery;
    // A job in Laravel's own format has no message id, and is recognized by two of its fields.
    if (active.message.messageId !== "" || this.#env.warned.has(`laravelJob ${queue}`)) return;
    const job: unknown = orUndefined(() => JSON.parse(textOf(body) ?? ""));
    if (!isObject(job) || !("displayName" in job && "maxTries" in job)) return;
    const text = `native Laravel jobs on '${queue}' have no handler in this worker and are ` +
      `being ${fate}. To leave them for Laravel's workers, give this worker its own queue, or ` +
      `set onUnknownUrn: "release". If the jobs are BabelQueue messages that Laravel delayed ` +
      "on Redis with ->delay() or later(), no worker can run them; see the guide 'Other languages'";
    this.#warnOnce("laravelJob", text, active);
  }

  leaseLost(active: ActiveDelivery, error?: Error): void {
    this.emit(active, { level: "warn", type: "leaseLost", ...(error && { error }) });
  }

  /**
   * Warns once per queue that a _suspect_, a message that may have crashed a worker, is running.
   * Also warns if its crash would dead-letter any of the `waiting` suspects.
   */
  suspect(active: ActiveDelivery, waiting: readonly ActiveDelivery[]): void {
    const { queue } = active.delivery;
    if (this.#markWarnedIfNew(`suspect ${queue}`)) {
      this.warn(
        "suspect",
        "this message may have crashed a worker, so it runs in isolation: alone, or only with " +
          "other suspected messages",
        active,
      );
    }
    if (!waiting.some(({ delivery }) => delivery.deliveriesLeft === 0)) return;
    const text = `messages from '${queue}' that are waiting in this worker are on their last ` +
      "allowed delivery, and the worker cannot reset their delivery count. If the worker crashes " +
      "now, they will all be dead-lettered. To prevent this in future, set the broker's delivery " +
      "limit to maxAttempts + 2 or more";
    this.#warnOnce("promiseLimited", text, active, { exception: "lastDelivery" });
  }

  /** Warns once per queue that a suspect cannot have the process to itself. */
  warnOfSharedProcess(active: ActiveDelivery): void {
    const text = "if a message from another queue crashes the process, the crash also counts " +
      "against this message, which could then be dead-lettered. To prevent this, run each queue " +
      "in its own process";
    this.#warnOnce("promiseLimited", text, active, { exception: "sharedProcess" });
  }

  /** Warns once per queue that a retry lets later messages with the same key overtake it. */
  warnOfRetryReordering(active: ActiveDelivery): void {
    const { queue } = active.delivery;
    const text =
      `a message from '${queue}' is being retried, so later messages with the same key may run ` +
      "before it. To keep the order, use an SQS FIFO queue, a Service Bus session, or Kafka " +
      "without retry tiers or a companion";
    this.#warnOnce("promiseLimited", text, active, { exception: "retryOrder" });
  }

  /** Warns once per queue that a rate limit error meant for one key has paused the whole queue. */
  warnOfQueuePausedForKey(active: ActiveDelivery): void {
    const text = "a RateLimitError with 'keyOnly' paused the whole queue " +
      `'${active.delivery.queue}' instead of one key, because no per-key rate limit applies to ` +
      "this message. To pause only one key, set 'rateLimit.key' to a function that returns the " +
      "message's key";
    this.#warnOnce("keyMissing", text, active);
  }

  hookFailed(active: ActiveDelivery, reason: string): void {
    this.warn("hookFailed", `onFinalFailure did not complete for this message: ${reason}`, active);
  }

  writeFailed(active: ActiveDelivery, error: unknown): void {
    this.emit(active, { level: "error", type: "writeFailed", error: asError(error) });
  }

  settleFailed(active: ActiveDelivery, error: unknown): void {
    this.emit(active, { level: "error", type: "settleFailed", error: asError(error) });
  }

  delayCutByLimit(requestedMs: number, active: ActiveDelivery): void {
    const text = `a delay of ${requestedMs} ms was shortened to the broker's limit or to ` +
      `retry.maxLocalDelayMs${COMPANION_HINT}`;
    this.#warnOnce("delayCut", text, active);
  }

  /** Warns that a delay in the worker was cut short or skipped, because it stopped receiving. */
  delayCutByStop(delayMs: number, { kind }: Settlement, active: ActiveDelivery): void {
    if (kind !== "retry" && kind !== "release") return;
    const text = `a delay of ${delayMs} ms was cut short because the worker stopped ` +
      `receiving${COMPANION_HINT}`;
    this.#warnOnce("delayCut", text, active);
  }

  /** Returns the total delay before the next delivery, in the worker and at the broker. */
  #totalDelayMs(
    settlement: Extract<Settlement, { kind: "retry" | "release" }>,
    { waitedMs }: ActiveDelivery,
  ): number {
    // `instead` marks a delay that the companion store keeps, so the broker's rules do not apply.
    if ("instead" in settlement) return waitedMs + settlement.delayMs;
    return waitedMs + brokerWaitMs(settlement, this.#env.transport.policy.retryDelay);
  }

  /**
   * Reports a retry or release that the worker runs itself, because the broker cannot take it.
   *
   * @param delayMs How long the message has waited in the worker.
   */
  reportLocalRerun(subject: EventSubject, { kind }: Settlement, delayMs: number): void {
    const type = kind === "retry" ? "retried" : "released";
    this.counts[type]++;
    this.#env.hub.emit({ level: "info", type, delayMs, ...subject });
  }

  warnOfTooManyKeptRetries(active: ActiveDelivery): void {
    const { queue } = active.delivery;
    if (!this.#markWarnedIfNew(`full ${queue}`)) return;
    const text = `'${queue}' is too full to accept retries, so they are waiting in the worker. ` +
      "The worker cannot hold any more and has paused receiving, so other messages will run " +
      "late. Raise the queue's size limit";
    this.warn("localDelayLimit", text, active);
  }

  warnOfNoRoomForRetry(active: ActiveDelivery): void {
    const { queue } = active.delivery;
    if (!this.#markWarnedIfNew(`kept ${queue}`)) return;
    const text = `'${queue}' is too full to accept a retry, and the worker cannot hold the ` +
      "message any longer. The original message is requeued instead, without the retry's delay " +
      "or new attempt count. Raise the queue's size limit";
    this.warn("delayCut", text, active);
  }

  warn(code: WarningCode, message: string, active: ActiveDelivery, details?: WarningDetails): void {
    this.#env.hub.emit({
      level: "warn",
      type: "warning",
      code,
      message,
      ...details,
      subject: active.eventFields(),
    });
  }

  /** Emits the warnings found while decoding and routing a message. */
  emitExaminationWarnings(active: ActiveDelivery, warnings: readonly ExaminationWarning[]): void {
    for (const { code, message } of warnings) this.warn(code, message, active);
  }

  /** Warns once per queue for each code, or for each `exception` if one is given. */
  #warnOnce(
    code: WarningCode,
    message: string,
    active: ActiveDelivery,
    details?: WarningDetails,
  ): void {
    const key = `${details?.exception ?? code} ${active.delivery.queue}`;
    if (this.#markWarnedIfNew(key)) this.warn(code, message, active, details);
  }

  /** Returns true if the client has not yet given this warning, and records it as given. */
  #markWarnedIfNew(key: string): boolean {
    const { warned } = this.#env;
    if (warned.has(key)) return false;
    if (warned.size < MAX_REMEMBERED_WARNINGS) warned.add(key);
    return true;
  }

  /** Emits an event about a delivery. An `info` event is skipped while nobody is listening. */
  emit(active: ActiveDelivery, event: WithoutSubject<BabelQueueEvent>): void {
    if (event.level === "info" && !this.#env.hub.listening) return;
    this.#env.hub.emit({ ...event, ...active.eventFields() } as BabelQueueEvent);
  }
}
