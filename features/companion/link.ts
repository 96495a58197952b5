/**
 * Connects one client to its _companion_, a store alongside the broker. The runtime calls `Link`
 * through `CompanionLink`, which documents the methods. Jobs and tools also use its public fields.
 *
 * `Link` mostly creates the companion's parts and delegates to them:
 *
 * - `TimerWriter` and `Retries` store delayed messages as _timers_. `Releaser` _releases_ each
 *   timer when it is due, by publishing its message to the broker. `UnservedQueues` has it do so
 *   for the queues that have no worker.
 * - `Scheduler` runs recurring schedules, whose messages are called _ticks_.
 * - `Presence` reports the workers' status, and applies operators' pauses.
 * - `StoredPermits` holds a worker's part of the caps that all workers share.
 * - `Lines` and `Intake` serve fair queues, whose stored backlog is called a _line_.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { asError, codeOf, orUndefined } from "../../core/thrown.ts";
import { tickIn } from "../../internal/util/tick_meta.ts";
import { raceAbort, sleep } from "../../internal/util/timeouts.ts";
import { REUSED_COUNT_NOTE } from "../../internal/util/reused_count.ts";
import { messageId } from "../../runtime/api/publish_options.ts";
import type { ActiveDelivery } from "../../runtime/delivery/active_delivery.ts";
import type {
  CompanionHost,
  CompanionLink,
  Publishable,
} from "../../runtime/delivery/companion_link.ts";
import type { NamedCaps, PermitHolder } from "../../runtime/delivery/permit_holder.ts";
import type {
  CompanionWorker,
  RecordedOutcome,
  SKIPPED,
} from "../../runtime/delivery/worker_link.ts";
import type {
  Delivery,
  Peeked,
  PeekOptions,
  PublishOutcome,
  QueueSize,
  SubscribeOptions,
  Subscription,
} from "../../transports/kit/transport.ts";
import { CrashCounts } from "./workers/crash_counts.ts";
import { DeploymentChecks } from "./store/environment.ts";
import { Durations } from "./fair/durations.ts";
import { Intake } from "./fair/intake.ts";
import type { Line } from "./fair/line.ts";
import { LineCounter } from "./fair/line_counter.ts";
import { Lines } from "./fair/lines.ts";
import { isLineCursor, lineAgeMsOf, linePages } from "./fair/line_reader.ts";
import { LateSchedules } from "./ticks/late_schedules.ts";
import { StoredPermits } from "./limits/permit_holder.ts";
import { sharedRateLimits } from "./limits/rate_limits.ts";
import { Names } from "./store/names.ts";
import { canBrokerDelayPublish } from "./timers/broker_delays.ts";
import { Presence } from "./workers/presence.ts";
import { RecentRuns } from "./workers/recent_runs.ts";
import { Releaser } from "./timers/releaser.ts";
import { Retries } from "./timers/retries.ts";
import { asHandlerOf, endRunningSeries } from "./timers/running_versions.ts";
import { OverlapGuard } from "./schedules/last_run.ts";
import { ScheduleCalls } from "./ticks/shared_calls.ts";
import { Scheduler } from "./schedules/scheduler.ts";
import type { CompanionStore } from "./store/store.ts";
import { CALL_TIMEOUT_MS, StoreCalls } from "./store/store_calls.ts";
import { withCompanion } from "./subscription.ts";
import { MAX_CHEAP_COUNT, TimerCounts } from "./timers/timer_counts.ts";
import { TimerWriter } from "./timers/timer_writer.ts";
import { UnservedQueues } from "./timers/unserved_queues.ts";
import { counterRaise, spareIdOf } from "./timers/versions.ts";
import { isTimerCursor, overdueMsOf, waitingTimers } from "./timers/waiting_timers.ts";

/** The minimum time that `leave` allows for the timer releases that are still in progress. */
const MIN_LEAVE_MS = 500;

/** The companion's state for one worker, from `join` until `leave`. */
interface JoinedWorker {
  readonly worker: CompanionWorker;
  readonly runs: RecentRuns;
  /** The run times of handlers, by key. Only a fair worker has them. */
  readonly durations: Durations | undefined;
  readonly line: Line;
  /**
   * Resolves when the worker knows whether an operator has paused its queue, or the store has
   * failed. It resolves with an error if the store has refused its settings.
   */
  readonly firstReport: Promise<Error | undefined>;
}

export class Link implements CompanionLink {
  readonly host: CompanionHost;
  readonly names: Names;
  readonly calls: StoreCalls;
  readonly counts: TimerCounts;
  readonly decide: CompanionLink["decide"];
  readonly waitingPolicyOf: CompanionLink["waitingPolicyOf"];
  readonly asHandlerOf: CompanionLink["asHandlerOf"] = asHandlerOf;
  readonly lateSchedules: CompanionLink["lateSchedules"];
  readonly rateLimits: CompanionLink["rateLimits"];
  readonly leavesProcess: boolean;
  /** Set if the store can append messages to the broker's queues. */
  readonly sender: CompanionStore["~sender"];
  readonly environment: DeploymentChecks;
  readonly scheduler: Scheduler;
  /** Batches the store calls of many schedules. */
  readonly shared: ScheduleCalls;
  /** What a companion's clients share about jobs. */
  readonly jobs: {
    /** Listeners for changes of job records, by id in the store. */
    readonly listeners: Map<string, Set<() => void>>;
    /** Grows whenever a job has been cancelled, so that workers distrust their earlier reads. */
    cancelCount: number;
  };
  /** Set by `Jobs`. `close` waits for it to remove the fallback timers of jobs sent directly. */
  jobSpares: { close(signal: AbortSignal): Promise<void> } | undefined;
  /** True on platforms where a client lives for one request. See `CompanionStore.isAtEdge`. */
  readonly isAtEdge: boolean;
  readonly #lastRuns: OverlapGuard;
  readonly writer: TimerWriter;
  readonly #retries: Retries;
  readonly releaser: Releaser;
  readonly #unserved: UnservedQueues;
  readonly #presence: Presence;
  readonly #lines: Lines = new Lines(this);
  readonly #detach: () => Promise<void>;
  /** The joined workers, by queue name. */
  readonly #workers: Map<string, JoinedWorker> = new Map();

  /** `processName` identifies this process to operators. `detach` runs at the end of `close`. */
  constructor(
    host: CompanionHost,
    store: CompanionStore,
    processName: string | undefined,
    detach: () => Promise<void>,
    jobs: Link["jobs"],
  ) {
    this.jobs = jobs;
    this.host = host;
    this.#detach = detach;
    const names = new Names(host.transport);
    this.names = names;
    this.environment = new DeploymentChecks(store, host, names.scope);
    this.sender = store["~sender"];
    this.isAtEdge = store.isAtEdge === true;
    this.leavesProcess = store.name !== "memory";
    const calls = new StoreCalls(store, host, () => {
      // After storing or claiming timers, check for clock skew and for brokers sharing the store.
      // At the edge, store calls count against a quota, so only a client with workers checks.
      if (!this.isAtEdge || this.#workers.size > 0) this.environment.used();
    });
    this.calls = calls;
    this.counts = new TimerCounts(calls, names, host.clock);
    this.releaser = new Releaser(
      calls,
      host,
      () => this.#servedQueues(),
      () => this.#workers.size > 0,
    );
    const hasWorkerFor = (queue: string): boolean =>
      [...this.#workers.keys()].some((name) => names.servedBy(name).includes(queue));
    const { releaser } = this;
    this.#unserved = new UnservedQueues({ host, names, calls, releaser, hasWorkerFor }, store);
    this.writer = new TimerWriter(calls, names, host, this.releaser);
    const retries = new Retries(host, calls, this.writer);
    this.#retries = retries;
    const shared = new ScheduleCalls(calls, host.clock);
    this.shared = shared;
    this.scheduler = new Scheduler({ calls, shared, host, names, writer: this.writer });
    const lateSchedules = new LateSchedules(calls, names, host.clock);
    this.lateSchedules = (queue) => lateSchedules.of(queue);
    this.#lastRuns = new OverlapGuard(shared, host, names, () => this.writer.nextId());
    this.#presence = new Presence(calls, host, names, processName);
    this.rateLimits = sharedRateLimits(store, names, host.clock);
    this.decide = retries.decide.bind(retries);
    this.waitingPolicyOf = retries.waitingPolicyOf.bind(retries);
  }

  get stuckReason(): string | undefined {
    return this.calls.stuckReason;
  }

  get error(): Error | undefined {
    return this.calls.error ?? this.releaser.refusals.values().next().value?.error;
  }

  isStuck(queue: string): boolean {
    const { refusals } = this.releaser;
    return refusals.size > 0 &&
      this.names.servedBy(queue).some((target) => refusals.has(this.names.of(target)));
  }

  publish(
    queue: string,
    messages: readonly Publishable[],
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    const needsTimer = messages.map((message) => this.#needsTimer(queue, message));
    return needsTimer.includes(true)
      ? this.#publishWithTimers(queue, messages, needsTimer, signal)
      : this.host.transport.publish(queue, messages, { signal });
  }

  async cancel(id: string, signal: AbortSignal | undefined): Promise<boolean> {
    messageId("messageId", id);
    // The caller may not have awaited the publish of this message, so let its write finish first.
    await raceAbort(this.writer.written(id), signal, () => {});
    const timerId = this.names.timerOf(id);
    const version = this.writer.nextVersion();
    return await this.calls.call("cancel a timer", async (store, callSignal) => {
      signal?.throwIfAborted();
      // A retry waits under a spare id if another timer has the message's id, so cancel both.
      const [isMainCancelled, isSpareCancelled] = await Promise.all(
        [timerId, spareIdOf(timerId)].map((candidateId) => store.cancel(candidateId, callSignal)),
      );
      if (!isMainCancelled && !isSpareCancelled) return false;
      // If only the retry was cancelled and a timer still has the message's id, then that timer is
      // claimed and on its way to the broker, so the cancel came too late.
      if (!isMainCancelled && (await store.find([timerId], callSignal))[0]) return false;
      endRunningSeries(id);
      // An earlier version of the message may be running, and may yet leave a retry or a next run.
      // The raise outdates those. The cancel has succeeded even if the store refuses this write.
      const nowMs = Math.floor(this.host.clock.now());
      await store.change(counterRaise(timerId, version), nowMs, callSignal).catch(() => {});
      return true;
    }, signal);
  }

  run(
    active: ActiveDelivery,
    meta: unknown,
    handle: () => Promise<void>,
  ): Promise<void | typeof SKIPPED> {
    const tick = tickIn(meta);
    // `overlap` means that this schedule's ticks must run one at a time.
    return tick?.overlap ? this.#lastRuns.run(active, tick, handle) : asHandlerOf([meta], handle);
  }

  waitForTimerRemoval(
    run: ActiveDelivery | readonly ActiveDelivery[],
  ): Promise<unknown> | undefined {
    return this.releaser.unremoved.waitOf(run);
  }

  overdueMs(queue: string, isForLine?: boolean): Promise<number> {
    return isForLine ? lineAgeMsOf(this, queue) : overdueMsOf(this, queue);
  }

  recordOutcome(
    active: ActiveDelivery,
    queue: string,
    outcome: RecordedOutcome,
    nowMs: number,
  ): void {
    const joined = this.#workers.get(queue);
    joined?.runs.add(active, outcome, nowMs);
    joined?.durations?.add(active, nowMs);
  }

  permits(caps: NamedCaps, onChange: () => void, random: number): PermitHolder {
    return new StoredPermits(this, caps, onChange, random);
  }

  join(worker: CompanionWorker): void {
    const { queue } = worker.options;
    // Ignore a queue name that the transport refuses, because `subscribe` will report it.
    if (orUndefined(() => this.names.of(queue)) === undefined) return;
    const runs = new RecentRuns(worker.client);
    const isFair = worker.options.flow.byKey?.fair === true;
    const line = this.#lines.join(queue, isFair);
    const hasCap = worker.options.flow.byKey?.perKey !== undefined;
    const lineCounter = isFair && hasCap ? new LineCounter(this, line, worker) : undefined;
    this.#workers.set(queue, {
      worker,
      runs,
      durations: isFair ? new Durations() : undefined,
      line,
      firstReport: this.#presence.join(worker, runs, lineCounter).then(() => this.calls.refusal),
    });
    this.releaser.start();
  }

  async leave(
    worker: CompanionWorker,
    remainingMs: number,
    permitsReturned?: Promise<void>,
  ): Promise<void> {
    const hadJoined = this.#workers.delete(worker.options.queue);
    if (!hadJoined) return;
    this.#lines.leave(worker.options.queue);
    const cleanup = Promise.all([
      this.releaser.left(),
      this.#presence.leave(worker),
      permitsReturned,
    ]);
    const maxWaitMs = this.calls.isDown ? 0 : 2 * CALL_TIMEOUT_MS;
    await sleep(this.host.clock, Math.max(MIN_LEAVE_MS, Math.min(remainingMs, maxWaitMs)), cleanup);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const joined = this.#workers.get(queue);
    // Unlike an outage, a refusal does not end by itself. The worker would ignore pauses, and
    // never release a timer.
    const refusal = await joined?.firstReport;
    if (refusal) throw refusal;
    const crashCounts = joined && options.deadLetterQueue !== undefined
      ? new CrashCounts(this.calls, this.host.clock, this.names.of(queue))
      : undefined;
    const { receiving, prefetch, window = prefetch } = options;
    let intake: Intake | undefined;
    const source = await this.host.transport.subscribe(queue, {
      ...options,
      ...(crashCounts && { countsCrashes: true }),
      lost(delivery, cause): void {
        // The worker has never seen a message that was still in the intake's buffer.
        if (intake?.forgetIfHeld(delivery)) return;
        void crashCounts?.ended(delivery, undefined);
        options.lost(delivery, cause);
      },
    });
    if (joined) {
      intake = new Intake(this, { ...joined, lines: this.#lines, receiving }, source, window);
    }
    // A worker that stops at an empty queue must first get the timers that are already due.
    const servedQueues = joined?.worker.options.untilEmpty ? this.names.servedBy(queue) : [];
    const dueTimers = servedQueues.length > 0 && {
      release: (): Promise<void> => this.releaser.releaseDue(),
      wereReleased: (): boolean =>
        servedQueues.filter((target) => this.releaser.fed.delete(this.names.of(target))).length > 0,
      waitForTimerRemoval: (deliveries: readonly Delivery[]): Promise<unknown> | undefined =>
        this.releaser.unremoved.waitOf(deliveries.map((delivery) => ({ delivery }))),
    };
    return withCompanion(source, {
      retries: this.#retries,
      crashes: crashCounts,
      intake,
      receiving,
      due: dueTimers || undefined,
    });
  }

  async size(queue: string, size: QueueSize, isCheap?: boolean): Promise<QueueSize> {
    try {
      const { timers, line, isLowerBound, isReused } = isCheap
        ? await this.counts.cheapCountOf(queue)
        : await this.counts.exactCountOf(queue);
      const boundNote =
        `at most ${MAX_CHEAP_COUNT} timers per queue are counted in a SQL companion`;
      const limitation = [size.limitation, isLowerBound && boundNote, isReused && REUSED_COUNT_NOTE]
        .filter(Boolean).join("; ");
      return {
        ...size,
        ready: size.ready + line,
        delayed: size.delayed + timers,
        timers,
        ...(isLowerBound && { unknown: [...new Set([...size.unknown ?? [], "delayed" as const])] }),
        ...(limitation && { limitation }),
      };
    } catch {
      const joined = this.#workers.get(queue);
      // The store has failed, so `ready` omits the line. A cheap count marks `ready` as unknown if
      // the queue may have a line. Only a worker knows whether its queue is fair, so other clients
      // distrust the broker's count only if it is 0.
      const mayHaveLine = joined
        ? joined.worker.options.flow.byKey?.fair || joined.line.isActive
        : size.ready === 0;
      if (!isCheap || !mayHaveLine) return { ...size, timers: null };
      const unknown = [...new Set(["ready" as const, ...size.unknown ?? []])];
      return { ...size, timers: null, unknown };
    }
  }

  async *peek(
    queue: string,
    options: PeekOptions,
    fromBroker: () => AsyncIterable<Peeked>,
  ): AsyncIterable<Peeked> {
    // The form of the cursor shows where the previous page ended: broker, line or timers.
    const { max = 100, after } = options;
    const startsInTimers = after !== undefined && isTimerCursor(after);
    const startsInLine = isLineCursor(after);
    let remaining = max;
    for await (const message of startsInTimers || startsInLine ? [] : fromBroker()) {
      remaining--;
      yield message;
    }
    const range = { max: remaining, after: startsInLine ? after : undefined };
    for await (const page of startsInTimers ? [] : linePages(this, queue, range)) {
      remaining -= page.length;
      yield* page.map(({ message }) => message);
    }
    yield* waitingTimers(this, queue, {
      max: remaining,
      after: startsInTimers ? after : undefined,
    });
  }

  async close(signal: AbortSignal): Promise<void> {
    this.scheduler.close();
    this.#unserved.close();
    if (this.jobSpares) await this.jobSpares.close(signal);
    // Like a transport, finish any publishes that the caller has not awaited.
    await raceAbort(Promise.all([this.writer.idle(), this.releaser.idle()]), signal, () => {});
    if (!this.calls.isDown) await raceAbort(this.environment.checking, signal, () => {});
    this.environment.close();
    this.calls.close();
    await this.#detach();
  }

  /** Returns true if a message is cancelable, or has a delay that the broker cannot provide. */
  #needsTimer(queue: string, { delayMs = 0, cancelId }: Publishable): boolean {
    if (cancelId !== undefined || delayMs === 0) return cancelId !== undefined;
    const { capabilities, forCompanion } = this.host.transport;
    const brokerDelay = forCompanion?.publishDelayOf?.(queue) ?? capabilities.publishDelay;
    return !canBrokerDelayPublish(delayMs, brokerDelay, forCompanion?.delayStepMs ?? 0);
  }

  /** Stores some messages as timers and publishes the rest. Outcomes keep the messages' order. */
  async #publishWithTimers(
    queue: string,
    messages: readonly Publishable[],
    needsTimer: readonly boolean[],
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    // A timer for a name that the transport refuses could never be released.
    const { forCompanion } = this.host.transport;
    forCompanion?.checkName?.(queue);
    const refusal = forCompanion?.["~refusalOf"]?.(queue)?.then((cause) =>
      cause && new Error(`Cannot publish to '${queue}': ${cause.message}`, { cause })
    );
    const nowMs = this.host.clock.now();
    const timerWrites = messages.map((
      { delayMs = 0, dueAtMs = nowMs + delayMs, cancelId, ...message },
      index,
    ) =>
      needsTimer[index]
        ? this.writer.write(queue, message, dueAtMs, {
          cancelId,
          isNew: message.canonical,
          caller: messages,
          signal,
          refusal,
        }).then((outcome) => {
          if (outcome.status !== "failed") this.#unserved.stored(queue, dueAtMs);
          return asPublishOutcome(outcome);
        }, asFailedOutcome)
        : undefined
    );
    const brokerOutcomes =
      (await this.#publishToBroker(queue, messages.filter((_, i) => !needsTimer[i]), signal))
        .values();
    return await Promise.all(
      timerWrites.map((outcome) => outcome ?? brokerOutcomes.next().value!),
    );
  }

  /** Never rejects, because timers of the same publish may be stored and need their outcomes. */
  async #publishToBroker(
    queue: string,
    messages: readonly Publishable[],
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    try {
      return messages.length === 0
        ? []
        : await this.host.transport.publish(queue, messages, { signal });
    } catch (error) {
      const status = codeOf(error) === "publish_uncertain" ? "uncertain" : "failed";
      return messages.map(() => ({ status, error: asError(error) }));
    }
  }

  /** Maps full name to name for each queue whose timers to release. Stopping workers serve none. */
  #servedQueues(): ReadonlyMap<string, string> {
    const activeWorkers = [...this.#workers].filter(([, { worker }]) =>
      worker.health().state !== "stopping"
    );
    const queues = activeWorkers.flatMap(([queue]) => this.names.servedBy(queue));
    const served = queues.map((queue) => [this.names.of(queue), queue] as const);
    return new Map([...served, ...this.#unserved.releasing]);
  }
}

function asFailedOutcome(error: unknown): PublishOutcome {
  return { status: "failed", error: asError(error) };
}

/** Reports a store failure as `publish_failed`, because `connection` would blame the broker. */
function asPublishOutcome(outcome: PublishOutcome): PublishOutcome {
  if (outcome.status !== "failed") return outcome;
  const { error } = outcome;
  return {
    status: "failed",
    error: new BabelQueueError("publish_failed", error.message, { cause: error.cause }),
  };
}
