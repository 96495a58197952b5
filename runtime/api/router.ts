/**
 * Finds the handler of a URN.
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { BatchHandler, BatchRoute } from "./batch_handler.ts";
import type { Handler, HandlerContext } from "./context.ts";
import { isDefinition, type MessageDefinition, queueOf } from "./message.ts";
import { retryOf, type RetryOptions } from "./options.ts";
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

/** Any publisher chooses the unknown URNs, so both their number and their length need a bound. */
const MAX_REMEMBERED_URNS = 2_000;
const MAX_REMEMBERED_LENGTH = 512;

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
   * Parses integers beyond 2^53 in `data` as `bigint`, instead of rounding them.
   *
   * @default {false}
   */
  readonly bigint?: boolean;
  /**
   * Called before a message of this handler is dead-lettered or dropped, whatever the cause, and
   * awaited for up to 30 s. It runs outside of the plugins, so `ctx.data` is the payload as it
   * arrived: possibly invalid, and still encrypted. If it throws a `DependencyError`, it is called
   * again. After any other error the worker warns, and ends the message all the same.
   *
   * @default {undefined}
   */
  readonly onFinalFailure?: (error: unknown, ctx: HandlerContext) => unknown;
}

/** Options of a batch handler. `timeoutMs` is the time for the whole call. */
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

/** A handler and how it was registered. */
export interface HandlerRoute {
  readonly urn: string;
  readonly handler: Handler<unknown> | BatchHandler<unknown>;
  readonly definition: MessageDefinition<unknown, unknown> | undefined;
  readonly queue: string | undefined;
  readonly maxAttempts: number | undefined;
  readonly retry: RetryOptions | undefined;
  readonly timeoutMs: number | undefined;
  readonly bigint: boolean;
  readonly onFinalFailure: HandleOptions["onFinalFailure"];
  /** A middleware of this library that is outside of all plugins. */
  readonly around: Middleware | undefined;
  /** Set for a batch handler. */
  readonly batch: BatchRoute | undefined;
}

/** Returns the checks of a handler's options. As a constant, they would stay in every bundle. */
function checksOf(takesBatches: boolean): Record<string, OptionCheck> {
  return {
    queue: plainName,
    maxAttempts: integer(1),
    retry: () => {}, // `retryOf` checks it
    timeoutMs: duration(1),
    bigint: flag,
    onFinalFailure: callable,
    ...(takesBatches && { maxSize: integer(1), maxWaitMs: duration(0) }),
  };
}

/** Finds the handler of a URN, by the exact string. Contract: C131. */
export class Router {
  readonly #routes: Map<string, HandlerRoute[]> = new Map();
  /** The largest `maxSize` of the batch handlers of each queue. Undefined stands for every queue. */
  readonly #batchSizes: Map<string | undefined, number> = new Map();
  /** The queues that have a handler for single messages. Undefined stands for every queue. */
  readonly #plainQueues: Set<string | undefined> = new Set();
  /** The answers of `nearestUrn` since the last handler was added. */
  readonly #nearestUrns: Map<string, string | undefined> = new BoundedMap(MAX_REMEMBERED_URNS);

  /** True when a handler of `queue` takes single messages. */
  hasPlain(queue: string): boolean {
    return this.#plainQueues.has(undefined) || this.#plainQueues.has(queue);
  }

  /** The longest `maxWaitMs` of the batch handlers of `queue`. */
  maxWaitMs(queue: string): number {
    return Math.max(0, ...this.#routesOf(queue).map(({ batch }) => batch?.maxWaitMs ?? 0));
  }

  /**
   * Returns the URN with a handler on `queue` that `urn` may be a misspelling of. On a shared
   * topic most messages can be of unknown URNs, so the answer is remembered.
   */
  nearestUrn(urn: string, queue: string): string | undefined {
    const key = `${queue}\n${urn}`;
    if (this.#nearestUrns.has(key)) return this.#nearestUrns.get(key);
    const found = nearest(urn, this.#routesOf(queue).map((route) => route.urn));
    if (key.length <= MAX_REMEMBERED_LENGTH) this.#nearestUrns.set(key, found);
    return found;
  }

  #routesOf(queue: string): HandlerRoute[] {
    return [...this.#routes.values()].flat().filter((route) => (route.queue ?? queue) === queue);
  }

  /** The queues that a handler is bound to. */
  get boundQueues(): string[] {
    return [...this.#plainQueues, ...this.#batchSizes.keys()].filter((queue) =>
      queue !== undefined
    );
  }

  /** The handlers of all queues whose definition names one. */
  get definedQueues(): { urn: string; queue: string }[] {
    return [...this.#routes.values()].flat().flatMap(({ urn, definition, queue: bound }) => {
      const queue = queueOf(definition);
      return queue === undefined || bound !== undefined ? [] : { urn, queue };
    });
  }

  /** The queues that a definition names, and on which its handler runs. */
  get queuesOfDefinitions(): string[] {
    return [...this.#routes.values()].flat().flatMap(({ definition, queue: bound }) => {
      const queue = queueOf(definition);
      return queue !== undefined && queue === (bound ?? queue) ? queue : [];
    });
  }

  /** True when there is a batch handler. */
  get hasBatches(): boolean {
    return this.#batchSizes.size > 0;
  }

  /** The most messages of `queue` that one handler takes at a time. */
  batchSize(queue: string): number {
    if (!this.hasBatches) return 1;
    return Math.max(this.#batchSizes.get(queue) ?? 1, this.#batchSizes.get(undefined) ?? 1);
  }

  /** URNs with a handler. */
  get size(): number {
    return this.#routes.size;
  }

  /**
   * The most deliveries that a message on `queue` gets.
   *
   * @param queue Name of the queue.
   * @param otherwise The cap of routes without one of their own.
   */
  maxAttempts(queue: string, otherwise: number): number {
    return this.#routesOf(queue).reduce(
      (most, route) => Math.max(most, route.maxAttempts ?? 0),
      otherwise,
    );
  }

  /** @throws {BabelQueueError} `invalid_option`, or `duplicate_handler` when a message could reach two handlers. */
  add(
    message: string | MessageDefinition<unknown, unknown>,
    handler: Handler<unknown> | BatchHandler<unknown>,
    given: HandleBatchOptions,
    takesBatches: boolean,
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
        `Cannot add a handler for '${urn}': it is not a function`,
      );
    }
    const options = checkOptions(given, checksOf(takesBatches));
    const { queue, maxAttempts, timeoutMs, bigint = false, maxSize = 100, maxWaitMs = 100 } =
      options;
    const retry = options.retry === undefined ? undefined : retryOf(options.retry);
    const routes = this.#routes.get(urn) ?? [];
    const rival = routes.find((route) =>
      route.queue === undefined || queue === undefined || route.queue === queue
    );
    if (rival) {
      throw new BabelQueueError(
        "duplicate_handler",
        `Cannot add a handler for '${urn}': it has one already${
          rival.queue === undefined ? "" : ` on queue '${rival.queue}'`
        }`,
      );
    }
    const batch = takesBatches
      ? { handler: handler as BatchHandler<unknown>, maxSize, maxWaitMs }
      : undefined;
    if (batch) this.#batchSizes.set(queue, Math.max(maxSize, this.#batchSizes.get(queue) ?? 1));
    else this.#plainQueues.add(queue);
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
    this.#routes.set(urn, routes);
    this.#nearestUrns.clear();
    return routes.at(-1)!;
  }

  /** The handler for `urn` on `queue`. */
  find(urn: string, queue: string): HandlerRoute | undefined {
    const routes = this.#routes.get(urn);
    if (routes === undefined) return undefined;
    return routes.find((route) => route.queue === undefined || route.queue === queue);
  }
}
