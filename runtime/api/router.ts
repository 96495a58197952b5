/**
 * The registry of a client's handlers. `handle` and `handleBatch` add a _route_, which is a handler
 * with its options, and workers look routes up by queue and URN (the message type).
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { BatchHandler, BatchRoute } from "./batch_handler.ts";
import type { Handler, HandlerContext } from "./context.ts";
import { isDefinition, type MessageDefinition, queueOf } from "./message.ts";
import { type Backoff, checkRetryOptions, type RetryOptions } from "./options.ts";
import type { Middleware } from "./plugin.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import { nearest } from "../../internal/util/nearest.ts";
import {
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  type OptionCheck,
  plainName,
} from "../../internal/util/option_checks.ts";

/** Bounds on the cache of `nearestUrn`, because any publisher can send arbitrary unknown URNs. */
const MAX_CACHED_URNS = 2_000;
const MAX_CACHE_KEY_LENGTH = 512;

/** Options of one handler. */
export interface HandleOptions {
  /**
   * Restricts the handler to one queue. By default it handles messages from all queues of the
   * worker.
   *
   * @default {undefined}
   */
  readonly queue?: string;
  /**
   * Maximum number of attempts for a message, including the first.
   *
   * @default {the client's maxAttempts}
   */
  readonly maxAttempts?: number;
  /**
   * The backoff between attempts. An omitted field keeps the client's value.
   *
   * @default {the client's retry}
   */
  readonly retry?: RetryOptions;
  /**
   * Timeout of the handler, in milliseconds. A handler that exceeds it fails its attempt, and
   * `ctx.signal` is aborted. Code that ignores the signal keeps running.
   *
   * @default {the client's handlerTimeoutMs}
   */
  readonly timeoutMs?: number;
  /**
   * If true, every integer beyond 2^53 in `data`, or in an extension field of `meta`, is a
   * `bigint`. If false, it is rounded to a number.
   *
   * Without the option, such an integer keeps its digits. It is a `bigint`, except where a number
   * prints the same digits and either JavaScript sent a number or the schema wants one.
   *
   * @default {undefined}
   */
  readonly bigint?: boolean;
  /**
   * Called before a message of this handler is dead-lettered or dropped, whatever the cause, and
   * awaited for up to 30 s. It runs outside the plugins, so `ctx.data` is the payload as it
   * arrived: possibly invalid, and still encrypted. If it throws a `DependencyError`, it is called
   * again. After any other error the worker warns, and still dead-letters or drops the message.
   *
   * @default {undefined}
   */
  readonly onFinalFailure?: (error: unknown, ctx: HandlerContext) => unknown;
}

/** Options of a batch handler. `timeoutMs` applies to the whole call. */
export interface HandleBatchOptions extends HandleOptions {
  /**
   * Maximum number of messages in a batch.
   *
   * @default {100}
   */
  readonly maxSize?: number;
  /**
   * Maximum time that a message waits for its batch to fill, in milliseconds.
   *
   * @default {100}
   */
  readonly maxWaitMs?: number;
}

export interface HandlerRoute {
  readonly urn: string;
  readonly handler: Handler<unknown> | BatchHandler<unknown>;
  readonly definition: MessageDefinition<unknown, unknown> | undefined;
  /** The queue that the handler is restricted to, or undefined for all queues. */
  readonly queue: string | undefined;
  readonly maxAttempts: number | undefined;
  readonly retry: RetryOptions | undefined;
  readonly timeoutMs: number | undefined;
  readonly bigint: boolean | undefined;
  readonly onFinalFailure: HandleOptions["onFinalFailure"];
  /** A built-in middleware that wraps all plugins. Only the handler of a job has one. */
  readonly around: Middleware | undefined;
  readonly batch: BatchRoute | undefined;
}

/** Returns the checks of a handler's options. A constant could not be tree-shaken from bundles. */
function handlerOptionChecks(isBatchHandler: boolean): Record<string, OptionCheck> {
  return {
    queue: plainName,
    maxAttempts: integer(1),
    retry: () => {}, // `checkRetryOptions` checks it
    timeoutMs: duration(1),
    bigint: flag,
    onFinalFailure: callable,
    ...(isBatchHandler && { maxSize: integer(1), maxWaitMs: duration(0) }),
  };
}

/**
 * Routes by exact URN. A URN has at most one handler on each queue. Contract: C131.
 *
 * Throughout this class, a queue of `undefined` stands for all queues.
 */
export class Router {
  readonly #routesByUrn: Map<string, HandlerRoute[]> = new Map();
  /** The largest `maxSize` of each queue's batch handlers. */
  readonly #maxBatchSizes: Map<string | undefined, number> = new Map();
  readonly #singleMessageQueues: Set<string | undefined> = new Set();
  /** Caches the results of `nearestUrn` until a handler is added. */
  readonly #nearestUrnCache: Map<string, string | undefined> = new BoundedMap(MAX_CACHED_URNS);
  readonly #clientRetry: Partial<Backoff>;

  /** @param clientRetry The client's `retry` option, whose fields its handlers inherit. */
  constructor(clientRetry: Partial<Backoff> = {}) {
    this.#clientRetry = clientRetry;
  }

  get routes(): HandlerRoute[] {
    return [...this.#routesByUrn.values()].flat();
  }

  hasSingleMessageHandler(queue: string): boolean {
    return this.#singleMessageQueues.has(undefined) || this.#singleMessageQueues.has(queue);
  }

  /** Returns the longest `maxWaitMs` of the batch handlers on `queue`. */
  maxWaitMs(queue: string): number {
    return Math.max(0, ...this.#routesForQueue(queue).map(({ batch }) => batch?.maxWaitMs ?? 0));
  }

  /**
   * Returns a URN that has a handler on `queue` and that `urn` may be a misspelling of. On a shared
   * topic most messages can have unknown URNs, so the result is cached.
   */
  nearestUrn(urn: string, queue: string): string | undefined {
    const cacheKey = `${queue}\n${urn}`;
    if (this.#nearestUrnCache.has(cacheKey)) return this.#nearestUrnCache.get(cacheKey);
    const suggestion = nearest(urn, this.#routesForQueue(queue).map((route) => route.urn));
    if (cacheKey.length <= MAX_CACHE_KEY_LENGTH) this.#nearestUrnCache.set(cacheKey, suggestion);
    return suggestion;
  }

  #routesForQueue(queue: string): HandlerRoute[] {
    return this.routes.filter((route) => (route.queue ?? queue) === queue);
  }

  /** The queues that handlers are restricted to by their option `queue`. */
  get boundQueues(): string[] {
    return [...this.#singleMessageQueues, ...this.#maxBatchSizes.keys()].filter((queue) =>
      queue !== undefined
    );
  }

  /**
   * The queues that message definitions name, with their URNs, for the handlers that have no option
   * `queue`. `run` warns if it does not consume such a queue.
   */
  get definedQueues(): { urn: string; queue: string }[] {
    return this.routes.flatMap(
      ({ urn, definition, queue: boundQueue }) => {
        const queue = queueOf(definition);
        return queue === undefined || boundQueue !== undefined ? [] : { urn, queue };
      },
    );
  }

  /** The queues that message definitions name, unless the handler is restricted to another. */
  get queuesOfDefinitions(): string[] {
    return this.routes.flatMap(({ definition, queue: boundQueue }) => {
      const queue = queueOf(definition);
      return queue !== undefined && queue === (boundQueue ?? queue) ? queue : [];
    });
  }

  get hasBatches(): boolean {
    return this.#maxBatchSizes.size > 0;
  }

  /** Returns the maximum number of messages that any handler on `queue` takes in one call. */
  batchSize(queue: string): number {
    if (!this.hasBatches) return 1;
    return Math.max(this.#maxBatchSizes.get(queue) ?? 1, this.#maxBatchSizes.get(undefined) ?? 1);
  }

  /** The number of URNs that have a handler. */
  get size(): number {
    return this.#routesByUrn.size;
  }

  /** Returns the highest `maxAttempts` of the handlers on `queue`, and at least the client's. */
  maxAttempts(queue: string, clientMaxAttempts: number): number {
    return this.#routesForQueue(queue).reduce(
      (highest, route) => Math.max(highest, route.maxAttempts ?? 0),
      clientMaxAttempts,
    );
  }

  /**
   * Validates and registers a handler.
   *
   * @throws {BabelQueueError} `invalid_option`, or `duplicate_handler` if a message could reach two
   *   handlers.
   */
  add(
    message: string | MessageDefinition<unknown, unknown>,
    handler: Handler<unknown> | BatchHandler<unknown>,
    uncheckedOptions: HandleBatchOptions,
    isBatchHandler: boolean,
    around?: Middleware,
  ): HandlerRoute {
    const definition = typeof message === "string" ? undefined : message;
    const urn = typeof message === "string" ? message : message?.urn;
    if (typeof urn !== "string" || isBlank(urn)) {
      throw new BabelQueueError("invalid_option", "Cannot add a handler: its URN is blank");
    }
    if (definition !== undefined && !isDefinition(definition)) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot add a handler for '${urn}': the definition has no Standard Schema`,
      );
    }
    if (typeof handler !== "function") {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot add a handler for '${urn}': the handler is not a function`,
      );
    }
    const options = checkOptions(uncheckedOptions, handlerOptionChecks(isBatchHandler));
    const { queue, maxAttempts, timeoutMs, bigint, maxSize = 100, maxWaitMs = 100 } = options;
    const retry = options.retry === undefined ? undefined : checkRetryOptions(options.retry);
    const { baseMs, multiplier = 1 } = { ...this.#clientRetry, ...retry };
    if (multiplier !== 1 && baseMs === undefined) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot add a handler for '${urn}': 'retry.multiplier' is ${multiplier}, but has nothing ` +
          "to multiply; set 'retry.baseMs' on the handler or the client, or give the handler a " +
          "multiplier of 1 to keep the default delays",
      );
    }
    const routes = this.#routesByUrn.get(urn) ?? [];
    const conflictingRoute = routes.find((route) =>
      route.queue === undefined || queue === undefined || route.queue === queue
    );
    if (conflictingRoute) {
      throw new BabelQueueError(
        "duplicate_handler",
        `Cannot add a handler for '${urn}': a handler is already registered${
          conflictingRoute.queue === undefined ? "" : ` on queue '${conflictingRoute.queue}'`
        }`,
      );
    }
    const batch = isBatchHandler
      ? { handler: handler as BatchHandler<unknown>, maxSize, maxWaitMs }
      : undefined;
    if (batch) {
      this.#maxBatchSizes.set(queue, Math.max(maxSize, this.#maxBatchSizes.get(queue) ?? 1));
    } else this.#singleMessageQueues.add(queue);
    routes.push({
      urn,
      handler,
      definition,
      queue,
      maxAttempts,
      retry,
      timeoutMs,
      bigint,
      onFinalFailure: options.onFinalFailure,
      around,
      batch,
    });
    this.#routesByUrn.set(urn, routes);
    this.#nearestUrnCache.clear();
    return routes.at(-1)!;
  }

  /**
   * Returns the definition of a URN's handler, preferably of the one on `queue`. Its encryption
   * marks also apply where the client publishes or handles the message by URN alone.
   */
  definitionOf(urn: string, queue: string): MessageDefinition<unknown, unknown> | undefined {
    return this.find(urn, queue)?.definition ??
      this.#routesByUrn.get(urn)?.find(({ definition }) => definition)?.definition;
  }

  find(urn: string, queue: string): HandlerRoute | undefined {
    const routes = this.#routesByUrn.get(urn);
    if (routes === undefined) return undefined;
    return routes.find((route) => route.queue === undefined || route.queue === queue);
  }
}
