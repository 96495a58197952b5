/**
 * The data behind a `MessageContext`, and the controls that built-in plugins reach through it.
 *
 * - A _run_ is one pass of a delivery through its plugins and handler (`delivery/run.ts`).
 * - A _slot_ is one unit of a worker's `concurrency`. Each run occupies one.
 * - A _mark_ is the record in an idempotency store that says that a message was handled.
 * - A _key function_ is a user's callback, such as `concurrency.key`, that groups messages.
 *
 * @module
 */

import type { Envelope, JsonObject } from "../../core/envelope.ts";
import type { BodyLimits } from "../../core/limits.ts";
import type { BabelQueueEvent } from "./events.ts";
import type { MessageDefinition } from "./message.ts";
import type { PublishOptions } from "./publish_options.ts";
import type { KeyCheck } from "../../internal/util/clear_keys.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { ErrorRedactor } from "./error_redaction.ts";
import type { HandlerContext } from "./handler_context.ts";

/** Deriving a context, as by `with`, copies this object shallowly. The groups say what follows. */
export interface ContextParts extends FixedParts, SharedParts, ViewParts, InheritedHooks {}

/** The same for all contexts of a run. */
interface FixedParts {
  readonly message: Pick<HandlerContext, "urn" | "messageId" | "traceId">;
  readonly delivery: Delivery;
  /** Set if a user's key function has computed the key, which then replaces the broker's key. */
  readonly computedKey: { readonly key?: string | undefined } | undefined;
  readonly traceIdIsNew: boolean;
  readonly attempt: number;
  readonly maxAttempts: number;
  /** The envelope's `meta`, unless it is known to have only the standard members. */
  readonly extendedMeta?: JsonObject | undefined;
  /** True if a webhook or a serverless function received the message. */
  readonly isPushed?: boolean | undefined;
  /** The handler's option `bigint`. */
  readonly bigint: boolean | undefined;
  /** The client's limits on the size and nesting of a received body. */
  readonly limits: Required<BodyLimits>;
  /** Returns the transport's tag for its consumer group or subscription on a queue, if it has one. */
  readonly copyFor?: ((queue: string) => string | undefined) | undefined;
  /** Throws if a key function returns a different key for the decrypted payload. */
  readonly checkKeys?: KeyCheck | undefined;
  readonly emit: (event: BabelQueueEvent) => void;
  /** The message definition that the handler was registered with, and all the client's plugins. */
  readonly origin?: object | undefined;
  readonly publish: (
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: PublishOptions,
  ) => Promise<string>;
}

/** Mutable objects. All contexts of a run share them, and so see a change whenever it is made. */
interface SharedParts {
  /** Applied to every error of the delivery. */
  readonly errorRedactors: ErrorRedactor[];
  readonly run: PluginRun;
  /** The run's slot controls. Set if the outermost middleware is built in. */
  readonly slot?: Slot | undefined;
}

/** What a derived context may replace, without affecting the context that it came from. */
interface ViewParts {
  readonly headers: Readonly<Record<string, string>>;
  /** Reads the envelope; called once, on first use. */
  readonly readEnvelope: () => Envelope;
  readonly data: unknown;
  /** Restores this message's trace for `publish` and `effect`. `keepingTrace` sets it. */
  readonly inTrace?: <T>(fn: () => T) => T;
}

/** Set on one context. Only the contexts that are derived from it afterwards inherit the hook. */
interface InheritedHooks {
  /** Set for a job. The run would keep it, and with it the payload, until the message is settled. */
  beforeMark?: BeforeMark | undefined;
  /** Set by `gdpr`. Like `beforeMark`, it refers to the payload, and so is not kept in the run. */
  checkOutput?: OutputCheck | undefined;
}

/** The members of the class `Run` that plugins use; see their documentation there. */
interface PluginRun extends RunControls, IdempotencyState, JobState {}

/** The worker owns this state. Plugins read it, or change it through these methods. */
interface RunControls {
  readonly arrivedAtMs: number;
  readonly reason: Error | undefined;
  readonly isCancelled: boolean;
  readonly permits?: { holdDuring(call: unknown): void } | undefined;
  readonly hasRateLimit: boolean;
  readonly rerunCount: number | undefined;
  outermostMiddleware: object | undefined;
  /** Creates the signal on first use, because most handlers never read it. */
  signal(): AbortSignal;
  race<T>(work: Promise<T>): Promise<T>;
  untimed<T>(work: Promise<T>): Promise<T>;
  cancel(reason: Error): void;
  progressed(): void;
  /** The exception: a plugin sets this to request a rerun, or to postpone a job. */
  rerun: Error | undefined;
  throwIfRerunRequested(): void;
}

/** What `idempotent` and `withTransaction` need to know of a run. */
interface IdempotencyState {
  checkKeys: KeyCheck | undefined;
  hasMark: boolean;
  wasSkippedByMark: boolean;
  hasSharedKey: boolean;
  /** Set by the getter `ctx.signal`. */
  wasSignalRead: boolean;
  unfinishedTransactions: number;
}

/** What `Jobs` keeps in a run. */
interface JobState {
  job: object | undefined;
  isListingParts: boolean;
  isSplitting: boolean;
  saveProgress: SaveProgress | undefined;
}

/** The controls that built-in middleware has over a run's slot. */
export interface Slot {
  readonly hasUserMiddleware: boolean;
  readonly waiting: WaitingJobs;
  /** Yields to the event loop if handlers have blocked it too long. Otherwise returns undefined. */
  turn(): Promise<void> | undefined;
  /** Waits for a call to a store, without counting that time towards the handler's timeout. */
  untimed<T>(work: Promise<T>): Promise<T>;
  /** Performs a write after the handler has succeeded, and repeats it with backoff if it fails. */
  lastWrite<T>(write: () => Promise<T>): Promise<T>;
  /** Frees the slot before the run finishes. */
  leave(lastWrite: LastWrite): void;
  /** Returns true if no user code wraps the given built-in middleware. */
  isOutermost(middleware: unknown): boolean;
}

/** What a run writes last, after its handler: an idempotency mark, or a job's outcome. */
export type LastWrite = "mark" | "job";

/** The jobs that wait in one worker, and need only a slot. */
export interface WaitingJobs {
  /** The worker's number of slots. */
  readonly concurrency: number;
  /** Returns the jobs among the next `count` messages to start. */
  next(count: number): WaitingJob[];
}

/** A job's id, and the delivery that its run will have as `ctx.delivery`. */
export interface WaitingJob {
  readonly id: string;
  readonly delivery: Delivery;
}

/**
 * A hook that stores whatever must be written before the idempotency mark, such as a job's result.
 * `isLast` is true when no user code runs after the mark. If the hook resolves with `later`, the
 * mark is postponed until `later` resolves, and skipped if it resolves to false.
 */
export type BeforeMark = (isLast: boolean) => Promise<{ readonly later: Promise<boolean> } | void>;

/** Rejects if a handler must not get the schema's output. Returns undefined if it has no doubt. */
export type OutputCheck = (output: unknown) => Promise<void> | undefined;

/** Saves a job's progress when the worker abandons its run. `isRequeued` is true at a shutdown. */
export type SaveProgress = (isRequeued: boolean) => Promise<unknown> | undefined;
