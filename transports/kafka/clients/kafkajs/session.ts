/**
 * Stops all activity of kafkajs when the client closes. Left alone, kafkajs goes on retrying and
 * reconnecting, and its timers and sockets keep the process alive.
 *
 * @module
 */

import { systemClock } from "@bq/core/transport";
import type { KafkajsLike } from "./types.ts";
import {
  type ClusterHooks,
  connectUntil,
  destroy,
  getUserRetryOptions,
  type InnerCluster,
  type RetryAttempt,
  setRetries,
  withPatchedClusters,
} from "./internals/mod.ts";
import { Sockets } from "./sockets.ts";

/** The retry options of kafkajs. Keep the waits short, because its timers cannot be cancelled. */
interface RetryOptions {
  readonly initialRetryTime: number;
  readonly maxRetryTime: number;
  readonly multiplier: number;
  /** Jitter, as a fraction of the wait. Only kafkajs's own retrier applies it. */
  readonly factor: number;
  readonly retries: number;
}

/** About ten seconds in total. */
const DEFAULT_RETRY: RetryOptions = {
  initialRetryTime: 300,
  maxRetryTime: 1_000,
  multiplier: 2,
  factor: 0.2,
  retries: 11,
};
/** A retry cannot fix these errors. */
const PROGRAMMING_ERRORS: ReadonlySet<string> = new Set([
  "RangeError",
  "ReferenceError",
  "SyntaxError",
  "TypeError",
]);

/**
 * The lifetime of a client from connect to close, unrelated to a consumer group's session. It
 * tracks each kafkajs _cluster_: the connections of one producer, consumer or admin client.
 */
export class Session {
  readonly #lifetime: AbortController = new AbortController();
  readonly #openClusters: Set<InnerCluster> = new Set();
  readonly #sockets: Sockets;
  readonly #onSilence: (cause: Error) => void;

  /** @param onSilence Called before a connection that has stopped responding is closed. */
  constructor(onSilence: (cause: Error) => void, sockets: Sockets = new Sockets(systemClock)) {
    this.#sockets = sockets;
    this.#onSilence = onSilence;
  }

  get ended(): AbortSignal {
    return this.#lifetime.signal;
  }

  get hasEnded(): boolean {
    return this.#lifetime.signal.aborted;
  }

  /** Returns a `retry` option for kafkajs that allows no retries once the session has ended. */
  retry(overrides: Partial<RetryOptions> = {}): Record<string, unknown> {
    const { retries, ...backoffOptions } = { ...DEFAULT_RETRY, ...overrides };
    // kafkajs evaluates `retryCount < retries` on each attempt, which calls `valueOf` every time.
    return { ...backoffOptions, retries: { valueOf: () => this.hasEnded ? 0 : retries } };
  }

  /** Returns a view of `kafka` whose clusters have the given hooks and stop with this session. */
  withHooks(kafka: KafkajsLike, hooks: ClusterHooks = {}): KafkajsLike {
    const options = { ...DEFAULT_RETRY, ...getUserRetryOptions(kafka) };
    return withPatchedClusters(kafka, {
      ...hooks,
      connected: (socket) => this.#sockets.onConnect(socket),
      timedOut: (socket, sentAtMs) =>
        void this.#sockets.onRequestTimeout(socket, sentAtMs, this.#onSilence),
      onCreated: (cluster) => {
        setRetries(cluster, this.retry(options), (work) => this.#runWithRetries(work, options));
        connectUntil(cluster, this.#lifetime.signal, this.#openClusters);
        hooks.onCreated?.(cluster);
      },
    });
  }

  /** Closes every connection, fails the calls that wait on them, and cancels the retry waits. */
  end(): void {
    this.#lifetime.abort();
    for (const cluster of this.#openClusters) destroy(cluster);
    this.#sockets.destroy();
  }

  /**
   * Replaces kafkajs's retrier, so that the backoff can be cancelled when the session ends. As in
   * kafkajs, `operation` can call `bail` to fail immediately, without further retries.
   */
  #runWithRetries<T>(operation: RetryAttempt<T>, options: RetryOptions): Promise<T> {
    const { initialRetryTime, maxRetryTime, multiplier, retries } = options;
    const { promise, resolve, reject } = Promise.withResolvers<T>();
    let hasBailed = false;
    const bail = (error?: Error): void => {
      hasBailed = true;
      reject(error ?? new Error("Aborted"));
    };
    const attempt = async (retryCount: number, waitMs: number): Promise<void> => {
      try {
        resolve(await operation(bail, retryCount, waitMs));
      } catch (error) {
        if (hasBailed) return;
        if (!isRetriable(error)) return reject(new GivenUpError(error, "KafkaJSNonRetriableError"));
        if (retryCount < retries) await systemClock.sleep(waitMs, this.#lifetime.signal);
        if (retryCount >= retries || this.hasEnded) {
          return reject(new GivenUpError(error, "KafkaJSNumberOfRetriesExceeded"));
        }
        await attempt(retryCount + 1, Math.min(waitMs * multiplier, maxRetryTime));
      }
    };
    void attempt(0, initialRetryTime);
    return promise;
  }
}

/** The final error of `#runWithRetries`. It is named like the error that kafkajs would throw. */
class GivenUpError extends Error {
  override readonly name: string;
  readonly retriable: boolean = false;

  constructor(error: unknown, name: string) {
    const { message, cause } = error as Error;
    super(message, { cause: cause ?? error });
    this.name = name;
  }
}

function isRetriable(error: unknown): boolean {
  const { retriable, name } = error as { readonly retriable?: boolean; readonly name: string };
  return retriable !== false && !PROGRAMMING_ERRORS.has(name);
}
