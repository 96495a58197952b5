/**
 * Ends the connections, retries and timers of `kafkajs` when the client closes.
 *
 * @module
 */

import { systemClock } from "@bq/core/transport";
import type { KafkajsLike } from "./types.ts";
import {
  type ClusterHooks,
  connectUntil,
  destroy,
  type InnerCluster,
  type Retried,
  setRetries,
  userRetry,
  withClusters,
} from "./internals/mod.ts";
import { Sockets } from "./sockets.ts";

/** Retry options of the client; waits are short, since nothing can cancel one under way. */
interface RetryOptions {
  readonly initialRetryTime: number;
  readonly maxRetryTime: number;
  readonly multiplier: number;
  readonly factor: number;
  readonly retries: number;
}

/** About ten seconds in total. */
const RETRY: RetryOptions = {
  initialRetryTime: 300,
  maxRetryTime: 1_000,
  multiplier: 2,
  factor: 0.2,
  retries: 11,
};
/** Programming errors, which a retry does not mend. */
const OF_THE_PROGRAM: ReadonlySet<string> = new Set([
  "RangeError",
  "ReferenceError",
  "SyntaxError",
  "TypeError",
]);

/** The clusters between a connect and a close. It ends their retries, whose timers would keep the process alive. */
export class Session {
  readonly #over: AbortController = new AbortController();
  readonly #open: Set<InnerCluster> = new Set();
  readonly #sockets: Sockets;
  readonly #dropped: (cause: Error) => void;

  /** @param dropped Called when a connection has fallen silent. */
  constructor(dropped: (cause: Error) => void, sockets: Sockets = new Sockets(systemClock)) {
    this.#sockets = sockets;
    this.#dropped = dropped;
  }

  /** Aborted when it ends. */
  get ended(): AbortSignal {
    return this.#over.signal;
  }

  /** True when it has ended. */
  get over(): boolean {
    return this.#over.signal.aborted;
  }

  /**
   * Options for a producer, a consumer or an admin client: it tries no more once this has ended.
   *
   * @param options Values that replace the defaults.
   */
  retry(options: Partial<RetryOptions> = {}): Record<string, unknown> {
    const { retries, ...rest } = { ...RETRY, ...options };
    return { ...rest, retries: { valueOf: () => this.over ? 0 : retries } };
  }

  /**
   * A `Kafka` whose clusters end with this.
   *
   * @param kafka The `Kafka`.
   * @param hooks Further hooks on them.
   */
  kafka(kafka: KafkajsLike, hooks: ClusterHooks = {}): KafkajsLike {
    const options = { ...RETRY, ...userRetry(kafka) };
    return withClusters(kafka, {
      ...hooks,
      connected: (socket) => this.#sockets.connected(socket),
      timedOut: (socket, sentAtMs) => void this.#sockets.timedOut(socket, sentAtMs, this.#dropped),
      made: (cluster) => {
        setRetries(cluster, this.retry(options), (work) => this.#tried(work, options));
        connectUntil(cluster, this.#over.signal, this.#open);
        hooks.made?.(cluster);
      },
    });
  }

  /** Ends every connection, with whatever waits on it, and every wait. */
  end(): void {
    this.#over.abort();
    for (const cluster of this.#open) destroy(cluster);
    this.#sockets.destroy();
  }

  /** Retries as kafkajs does, and ends the wait when the session ends. */
  #tried<T>(work: Retried<T>, options: RetryOptions): Promise<T> {
    const { initialRetryTime, maxRetryTime, multiplier, retries } = options;
    const { promise, resolve, reject } = Promise.withResolvers<T>();
    let bailed = false;
    const bail = (error?: Error): void => {
      bailed = true;
      reject(error ?? new Error("Aborted"));
    };
    const attempt = async (count: number, waitMs: number): Promise<void> => {
      try {
        resolve(await work(bail, count, waitMs));
      } catch (error) {
        if (bailed) return;
        if (!isRetriable(error)) return reject(new GivenUpError(error, "KafkaJSNonRetriableError"));
        if (count < retries) await systemClock.sleep(waitMs, this.#over.signal);
        if (count >= retries || this.over) {
          return reject(new GivenUpError(error, "KafkaJSNumberOfRetriesExceeded"));
        }
        await attempt(count + 1, Math.min(waitMs * multiplier, maxRetryTime));
      }
    };
    void attempt(0, initialRetryTime);
    return promise;
  }
}

/** An error that kafkajs does not retry. */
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
  return retriable !== false && !OF_THE_PROGRAM.has(name);
}
