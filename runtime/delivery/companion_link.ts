/**
 * What a client and its companion know of each other. The companion's code is in `features/companion/`, so that a
 * program without one does not carry it.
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
import type { QueueHealth } from "../api/health.ts";
import type { ClientInternals } from "../api/internals.ts";
import type { MessageDefinition } from "../api/message.ts";
import type { ScheduleOptions, ScheduleRule } from "../api/publish_options.ts";
import type { Companion, ResolvedOptions } from "../api/options.ts";
import type { ConsumeResult, WorkerOptions } from "../api/run_options.ts";
import type { ActiveDelivery } from "./active_delivery.ts";
import type { Decision, Outcome } from "./decide.ts";

/** A client, as its companion sees it. */
export interface CompanionHost {
  readonly transport: Transport;
  /** The transport's policy and `subscribe`, in the current form. */
  readonly consuming: Pick<Transport, "policy" | "subscribe">;
  readonly clock: Clock;
  /** Aborted when the client disconnects. */
  readonly closing: AbortSignal;
  /** True with `deadLetter: { stack: true }`. A cause can hold a secret, so it is stored only then. */
  readonly storesCauses?: boolean | undefined;
  emit(event: BabelQueueEvent): void;
  /** Resolves when the transport is open. */
  connect(signal: AbortSignal): Promise<void>;
}

/** A worker, as the companion sees it. */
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
  /** The number of deliveries that may wait for their key without keeping a slot idle. */
  readonly lookAhead: number;
  health(): QueueHealth;
  deliveries(): Iterable<ActiveDelivery>;
  /** Returns the key that a delivery would have. It is undefined for one that is at fault, or is a suspect. */
  keyOf(delivery: Delivery): { readonly key: string | undefined } | undefined;
  /** Returns true while a crash must find no other message in the worker. */
  isIsolating(): boolean;
  /** Returns true while a rate limit keeps the next message from starting. */
  isLimited(): boolean;
  /** Returns the time that is left of a pause after a 429, in milliseconds. Ask only during one. */
  pauseLeftMs?(): number;
  /** Sets or ends the pause of an operator. */
  hold(isHeld: boolean): void;
}

/** A message to publish. With `cancelId` it takes a timer of that name. `dueAtMs` is its option `at`. */
export type Publishable = Outgoing & { readonly cancelId?: string; readonly dueAtMs?: number };

/** The arguments of `BabelQueue.schedule`. */
export interface DeclaredSchedule {
  readonly name: string;
  readonly rule: ScheduleRule;
  readonly message: string | MessageDefinition<unknown, unknown>;
  readonly data: unknown;
  readonly options: ScheduleOptions;
}

/** The result of a tick that has not run. A plugin can return any other value. */
export const SKIPPED: unique symbol = /* @__PURE__ */ Symbol.for("bq.skipped");

/** The companion of one client. */
export interface CompanionLink {
  readonly scheduler: {
    schedule(declared: DeclaredSchedule, client: ClientInternals): Promise<void>;
    unschedule(name: string): Promise<boolean>;
  };
  /** The failure of its store or of a release, while that lasts. */
  readonly error: Error | undefined;
  /** Returns true while the broker refuses due timers of a queue. */
  isStuck(queue: string): boolean;
  /** Publishes to the broker what that can delay, and stores the rest. */
  publish(
    queue: string,
    messages: readonly Publishable[],
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]>;
  /** Removes a timer, and says whether that came in time. */
  cancel(messageId: string, signal: AbortSignal | undefined): Promise<boolean>;
  /** Runs the handler of the messages with these values of `meta`, so that its own publishes are known as such. */
  asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T>;
  /** The same for one message. The tick of a schedule may have to wait for another, or be skipped. */
  run(
    active: ActiveDelivery,
    meta: unknown,
    handle: () => Promise<void>,
  ): Promise<void | typeof SKIPPED>;
  /** Returns a short wait, if this client has released one of these messages and has yet to remove its timer. It never rejects. */
  removalOf(run: ActiveDelivery | readonly ActiveDelivery[]): Promise<unknown> | undefined;
  /** Notes for the row of a worker how an attempt has ended, at a time of `Clock.elapsed`. */
  ran(
    active: ActiveDelivery,
    queue: string,
    outcome: Extract<Outcome, { kind: "handled" | "failed" | "deferred" | "unknown_urn" }>,
    nowMs: number,
  ): void;
  /** Decides by a policy that can delay, where the broker's own way does not keep the time. */
  decide(
    active: ActiveDelivery,
    outcome: Outcome,
    decideBy: (policy: SettlementPolicy) => Decision,
  ): Decision;
  /** Returns the policy by which a delivery that a limit has refused can wait in a timer, if it can. */
  waitingPolicyOf(delivery: Delivery): SettlementPolicy | undefined;
  /** Subscribes for a worker that has joined. The subscription stores the timers that `decide` has planned. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription>;
  /** Releases timers for a worker, and reports it, until `leave`. */
  join(worker: CompanionWorker): void;
  /** Ends that, within about `leftMs` milliseconds. */
  leave(worker: CompanionWorker, leftMs: number): Promise<void>;
  /** Adds the timers of a queue to the broker's count. */
  size(queue: string, size: QueueSize, isCheap?: boolean): Promise<QueueSize>;
  /** Returns the age of the oldest overdue timer of a queue, or 0. With `ofLine`, that of the first entries of its fair line. */
  overdueMs(queue: string, ofLine?: boolean): Promise<number>;
  /** Returns the late schedules of a queue and of its topic or address, or of all queues. The worst is first. */
  lateSchedules(queue?: string): Promise<readonly LateSchedule[]>;
  /** Shows the timers of a queue behind the broker's messages. */
  peek(
    queue: string,
    options: PeekOptions,
    fromBroker: () => AsyncIterable<Peeked>,
  ): AsyncIterable<Peeked>;
  /** Leaves the store, at the latest when `signal` aborts. The last client closes it. */
  close(signal: AbortSignal): Promise<void>;
}

/** A schedule that has stopped. */
export interface LateSchedule {
  readonly name: string;
  readonly queue: string;
  /** The time from its last stored tick to the reading, in milliseconds. */
  readonly lateMs: number;
}

/** Holds the link. That of `companion: true` is loaded when it is asked for, and so comes later. */
export interface CompanionSlot {
  link?: CompanionLink;
  readonly ready: Promise<CompanionLink>;
}

/**
 * Joins a client to the companion of its option.
 *
 * @throws {BabelQueueError} `invalid_option` for `true` on a broker that cannot be its own companion.
 */
export function companionSlot(option: Companion | true, host: CompanionHost): CompanionSlot {
  if (option !== true) {
    const link = option.attach(host) as CompanionLink;
    return { link, ready: Promise.resolve(link) };
  }
  const { name, forCompanion } = host.transport;
  const loading = forCompanion?.ownCompanion?.() ??
    refuseOption(
      "companion",
      true,
      `redisCompanion(url), redisHttpCompanion(server), sqlCompanion(executor) or memoryCompanion(): '${name}' has no store of its own`,
    );
  const slot: CompanionSlot = {
    ready: loading.then((own) => slot.link = (own as Companion).attach(host) as CompanionLink),
  };
  // Each call that needs it reports the failure.
  slot.ready.catch(() => {});
  return slot;
}
