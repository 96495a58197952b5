/**
 * The interfaces between a client and its _companion_, an optional store alongside the broker. The
 * implementation is in `features/companion/`, so that a program without one does not bundle it.
 *
 * The companion keeps delayed messages as _timers_, and _releases_ each to the broker when it is
 * due. It also keeps schedules, whose messages are called _ticks_, and each worker's status row.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { refuseOption } from "../../internal/util/option_checks.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type {
  Delivery,
  Outgoing,
  Peeked,
  PeekOptions,
  PublishOutcome,
  QueueSize,
  SubscribeOptions,
  Subscription,
  Transport,
} from "../../transports/kit/transport.ts";
import type { BabelQueueEvent } from "../api/events.ts";
import type { LineCounts, Waits } from "../api/waits.ts";
import type { SharedCaps } from "../api/flow_options.ts";
import type { QueueHealth } from "../api/health.ts";
import type { ClientInternals } from "../api/internals.ts";
import type { MessageDefinition } from "../api/message.ts";
import type { ScheduleOptions, ScheduleRule } from "../api/publish_options.ts";
import type { Companion, ResolvedOptions } from "../api/options.ts";
import { bookOf, withBook } from "../api/booking.ts";
import type { RateLimitStore } from "../api/rate_limit_store.ts";
import type { ConsumeResult, WorkerOptions } from "../api/run_options.ts";
import type { ActiveDelivery } from "./active_delivery.ts";
import type { Decision, Outcome } from "./decision.ts";

export interface CompanionHost {
  readonly transport: Transport;
  readonly clock: Clock;
  /** Aborted when the client disconnects. */
  readonly closing: AbortSignal;
  /** True if the causes of errors may be stored (`deadLetter.stack`). They can contain secrets. */
  readonly storesCauses?: boolean | undefined;
  emit(event: BabelQueueEvent): void;
  /** Resolves when the transport is open. */
  connect(signal: AbortSignal): Promise<void>;
}

export interface CompanionWorker {
  readonly options: WorkerOptions;
  readonly client: Pick<
    ResolvedOptions,
    | "stallAfterMs"
    | "hasStallLimit"
    | "onUnknownUrn"
    | "unknownUrnReleaseDelayMs"
    | "deadLetterStack"
  >;
  readonly counts: ConsumeResult;
  /** How many deliveries may wait for a busy key without leaving a handler slot idle. */
  readonly lookAhead: number;
  health(): QueueHealth;
  /** Returns the configured limits that hold back the worker's messages, if any. */
  waits(lineCounts: LineCounts | undefined): Waits | undefined;
  deliveries(): Iterable<ActiveDelivery>;
  /**
   * Returns the concurrency key that a delivery would have. The whole result is undefined if the
   * message is faulty, or is a _suspect_: a message that may have crashed a worker.
   */
  keyOf(delivery: Delivery): { readonly key: string | undefined } | undefined;
  /** Returns true while the worker must hold no other messages, so that a suspect runs alone. */
  isIsolating(): boolean;
  /** Returns true while a rate limit keeps the next message from starting. */
  isLimited(): boolean;
  /** Returns true while other workers hold every permit of the total cap, `shared.max`. */
  awaitsPermits(): boolean;
  /** Tells a fair worker whether the messages of its busy keys can be moved to the companion. */
  setMovesBusyKeys(isMoving: boolean): void;
  /** Returns the remaining time of a pause after a 429. Call it only during such a pause. */
  pauseLeftMs?(): number;
  /** Applies or lifts an operator's pause. */
  hold(isHeld: boolean): void;
}

/**
 * A message to publish. If it has a `cancelId`, it is always stored as a timer with that name, so
 * that it can be cancelled. `dueAtMs` is the time from the publish option `at`.
 */
export type Publishable = Outgoing & { readonly cancelId?: string; readonly dueAtMs?: number };

/** The arguments of `BabelQueue.schedule`. */
export interface DeclaredSchedule {
  readonly name: string;
  readonly rule: ScheduleRule;
  readonly message: string | MessageDefinition<unknown, unknown>;
  readonly data: unknown;
  readonly options: ScheduleOptions;
}

/** What `run` returns for a skipped tick. A plugin could return any value other than a symbol. */
export const SKIPPED: unique symbol = /* @__PURE__ */ Symbol.for("bq.skipped");

export interface CompanionLink {
  readonly scheduler: {
    schedule(declared: DeclaredSchedule, client: ClientInternals): Promise<void>;
    unschedule(name: string): Promise<boolean>;
  };
  /** The current failure of the store, or of releasing a timer, if there is one. */
  readonly error: Error | undefined;
  /** Set if the store cannot recover by itself, which makes the client not ready. */
  readonly stuckReason: string | undefined;
  /** True unless the store is in memory. Marked fields then need encryption even on `memory()`. */
  readonly leavesProcess: boolean;
  /** Returns true while the broker refuses a queue's due timers. */
  isStuck(queue: string): boolean;
  /** Sends the messages whose delay the broker supports, and stores the others as timers. */
  publish(
    queue: string,
    messages: readonly Publishable[],
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]>;
  /** Removes a timer. Returns true if that happened before the timer was released. */
  cancel(messageId: string, signal: AbortSignal | undefined): Promise<boolean>;
  /** Runs a handler so that its publishes are attributed to the messages with these `meta`s. */
  asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T>;
  /** Like `asHandlerOf`, for one message. A tick that overlaps another may wait or be skipped. */
  run(
    active: ActiveDelivery,
    meta: unknown,
    handle: () => Promise<void>,
  ): Promise<void | typeof SKIPPED>;
  /**
   * If this client has released one of these messages but not yet removed its timer, returns a
   * short wait that never rejects. A crash before the removal would release the message again.
   */
  removalOf(run: ActiveDelivery | readonly ActiveDelivery[]): Promise<unknown> | undefined;
  /** Records an attempt's outcome for the worker's status row. `nowMs` is by `Clock.elapsed`. */
  ran(
    active: ActiveDelivery,
    queue: string,
    outcome: Extract<Outcome, { kind: "handled" | "failed" | "deferred" | "unknown_urn" }>,
    nowMs: number,
  ): void;
  /**
   * Chooses a settlement by calling `decideBy` with a policy. If the broker cannot provide the
   * requested delay, the policy allows any delay, and the message will wait in a timer.
   */
  decide(
    active: ActiveDelivery,
    outcome: Outcome,
    decideBy: (policy: SettlementPolicy) => Decision,
  ): Decision;
  /** Returns the policy under which a rate-limited delivery can wait in a timer, if it can. */
  waitingPolicyOf(delivery: Delivery): SettlementPolicy | undefined;
  /** Subscribes a worker after its `join`. The subscription stores the timers from `decide`. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription>;
  /**
   * Creates a holder of permits, which calls `onChange` after each answer from the store.
   *
   * @param random A number of at least 0 and below 1, for jitter.
   */
  permits(caps: NamedCaps, onChange: () => void, random: number): PermitHolder;
  /**
   * Returns the store of the rate limits that are `shared`.
   *
   * @throws {BabelQueueError} `invalid_option` if the companion's store has none.
   */
  rateLimits(): RateLimitStore;
  /** Starts releasing the timers of a worker's queue, and reporting the worker's status. */
  join(worker: CompanionWorker): void;
  /** Stops what `join` has started, and waits for `permitsReturned`, within about `leftMs`. */
  leave(worker: CompanionWorker, leftMs: number, permitsReturned?: Promise<void>): Promise<void>;
  /** Adds a queue's timers to the broker's count. `isCheap` allows a faster, less exact count. */
  size(queue: string, size: QueueSize, isCheap?: boolean): Promise<QueueSize>;
  /**
   * Returns the age of a queue's oldest overdue timer, or 0. With `ofLine`, returns the age of the
   * first entries in its _fair backlog_ instead: the messages that a fair queue keeps in the store.
   */
  overdueMs(queue: string, ofLine?: boolean): Promise<number>;
  /**
   * Returns the late schedules, worst first. With `queue`, it returns only the schedules of that
   * queue and of its topic or address.
   */
  lateSchedules(queue?: string): Promise<readonly LateSchedule[]>;
  /** Yields the broker's messages, then the queue's fair backlog, and then its timers. */
  peek(
    queue: string,
    options: PeekOptions,
    fromBroker: () => AsyncIterable<Peeked>,
  ): AsyncIterable<Peeked>;
  /** Detaches from the store, at the latest when `signal` aborts. The last client closes it. */
  close(signal: AbortSignal): Promise<void>;
}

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

/** A schedule that has stopped ticking. */
export interface LateSchedule {
  readonly name: string;
  readonly queue: string;
  /** The time from its last stored tick until the schedule was read. */
  readonly lateMs: number;
}

/** Holds the link. With `companion: true` it loads asynchronously, so `link` is unset at first. */
export interface CompanionSlot {
  link?: CompanionLink;
  readonly ready: Promise<CompanionLink>;
}

/**
 * Attaches a client to the companion in its options. `true` selects the broker's own store.
 *
 * @throws {BabelQueueError} `invalid_option` for `true` if the broker has no such store.
 */
export function companionSlot(
  companionOption: Companion | true,
  host: CompanionHost,
): CompanionSlot {
  if (companionOption !== true) {
    const link = companionOption.attach(host) as CompanionLink;
    return { link, ready: Promise.resolve(link) };
  }
  const { name, forCompanion } = host.transport;
  const companionPromise = forCompanion?.ownCompanion?.() ??
    refuseOption(
      "companion",
      true,
      `a separate store, because '${name}' has no built-in one. Pass redisCompanion(url), ` +
        "redisHttpCompanion(server), sqlCompanion(executor) or memoryCompanion()",
    );
  const slot: CompanionSlot = {
    ready: companionPromise.then((companion) =>
      slot.link = (companion as Companion).attach(host) as CompanionLink
    ),
  };
  // Avoid an unhandled rejection. Each call that needs the link reports the failure itself.
  slot.ready.catch(() => {});
  return slot;
}

/** Returns the companion's store of shared rate limits, which can be used before the link loads. */
export function rateLimitStoreOf({ ready }: CompanionSlot): RateLimitStore {
  return {
    take: withBook(
      async (name, request) => await (await ready).rateLimits().take(name, request),
      async (booking, signal) => await bookOf((await ready).rateLimits())?.(booking, signal),
    ),
    pause: async (name, forMs) => await (await ready).rateLimits().pause?.(name, forMs),
  };
}
