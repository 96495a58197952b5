/**
 * The interfaces between a client and its _companion_, an optional store alongside the broker. The
 * implementation is in `features/companion/`, so that a program without one does not bundle it.
 *
 * The companion keeps delayed messages as _timers_, and _releases_ each to the broker when it is
 * due. It also keeps schedules, whose messages are called _ticks_, and each worker's status row.
 * The workers' side of the link is in `worker_link.ts`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { refuseOption } from "../../internal/util/option_checks.ts";
import type {
  Outgoing,
  Peeked,
  PeekOptions,
  PublishOutcome,
  QueueSize,
  Transport,
} from "../../transports/kit/transport.ts";
import type { BabelQueueEvent } from "../api/events.ts";
import type { ClientInternals } from "../api/internals.ts";
import type { MessageDefinition } from "../api/message.ts";
import type { ScheduleOptions, ScheduleRule } from "../api/publish_options.ts";
import type { Companion } from "../api/options.ts";
import { bookOf, withBook } from "../api/booking.ts";
import type { RateLimitStore } from "../api/rate_limit_store.ts";
import type { WorkerLink } from "./worker_link.ts";

/**
 * Raise this if a release changes `CompanionHost` or `CompanionLink` incompatibly. One process may
 * load two releases, whose client and companion would otherwise fail only at the first message.
 */
export const LINK_VERSION = 1;

/** Refuses a client or a companion from an incompatible release. Each of them checks the other. */
export function assertLinkVersion({ linkVersion }: { readonly linkVersion: number }): void {
  if (linkVersion === LINK_VERSION) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use the companion: it comes from another release than the client. " +
      "Install the same release of every @bq package",
  );
}

/** What the companion needs from its client. */
export interface CompanionHost {
  readonly linkVersion: number;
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

/** What the publisher calls. */
export interface PublisherLink {
  /** True unless the store is in memory. Marked fields then need encryption even on `memory()`. */
  readonly leavesProcess: boolean;
  /** Sends the messages whose delay the broker supports, and stores the others as timers. */
  publish(
    queue: string,
    messages: readonly Publishable[],
    signal: AbortSignal,
  ): Promise<readonly PublishOutcome[]>;
}

/** What `size`, `peek` and the monitor call. None of it changes the store. */
export interface InspectionLink {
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
}

/** What the client itself calls: for schedules, `cancel`, `health` and `close`. */
export interface ClientLink {
  readonly scheduler: {
    schedule(declared: DeclaredSchedule, client: ClientInternals): Promise<void>;
    unschedule(name: string): Promise<boolean>;
  };
  /** The current failure of the store, or of releasing a timer, if there is one. */
  readonly error: Error | undefined;
  /** Set if the store cannot recover by itself, which makes the client not ready. */
  readonly stuckReason: string | undefined;
  /** Removes a timer. Returns true if that happened before the timer was released. */
  cancel(messageId: string, signal: AbortSignal | undefined): Promise<boolean>;
  /** Detaches from the store, at the latest when `signal` aborts. The last client closes it. */
  close(signal: AbortSignal): Promise<void>;
}

/** One client's connection to its companion. Each caller depends only on its own interface. */
export interface CompanionLink extends ClientLink, PublisherLink, WorkerLink, InspectionLink {}

/** A schedule that has stopped ticking. */
export interface LateSchedule {
  readonly name: string;
  readonly queue: string;
  /** The time from its last stored tick until the schedule was read. */
  readonly lateMs: number;
}

/** Holds the link. With `companion: true` it loads asynchronously, so `link` is unset at first. */
export interface CompanionSlot<Link = CompanionLink> {
  link?: Link;
  readonly ready: Promise<Link>;
}

/**
 * Attaches a client to the companion in its options. `true` selects the broker's own store.
 *
 * @throws {BabelQueueError} `invalid_option` for `true` if the broker has no such store, or for a
 *   companion of an incompatible release.
 */
export function companionSlot(
  companionOption: Companion | true,
  host: CompanionHost,
): CompanionSlot {
  const attach = (companion: Companion): CompanionLink => {
    assertLinkVersion(companion);
    return companion.attach(host) as CompanionLink;
  };
  if (companionOption !== true) {
    const link = attach(companionOption);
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
    ready: companionPromise.then((companion) => slot.link = attach(companion as Companion)),
  };
  // Avoid an unhandled rejection. Each call that needs the link reports the failure itself.
  slot.ready.catch(() => {});
  return slot;
}

/** Returns the companion's store of shared rate limits, which can be used before the link loads. */
export function rateLimitStoreOf({ ready }: CompanionSlot<WorkerLink>): RateLimitStore {
  return {
    take: withBook(
      async (name, request) => await (await ready).rateLimits().take(name, request),
      async (booking, signal) => await bookOf((await ready).rateLimits())?.(booking, signal),
    ),
    pause: async (name, forMs) => await (await ready).rateLimits().pause?.(name, forMs),
  };
}
