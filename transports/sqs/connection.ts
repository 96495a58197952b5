/**
 * Sends requests to SQS on the supervised connection, and caches queue URLs. HTTP has no lasting
 * connection: it counts as lost when a request gets no answer, and as up when the probe gets one.
 *
 * @module
 */

import {
  asError,
  ConnectionError,
  SupervisedConnection,
  type TransportContext,
  unlessAborted,
  within,
} from "@bq/core/transport";
import type { Calls, ClientInUse } from "./client.ts";
import { connectionError, errorKindOf, isDenied, UnsentError } from "./errors.ts";

/** Time-out of a request, in addition to the wait of a long poll. */
const ANSWER_TIMEOUT_MS = 15_000;
const DIAL_TIMEOUT_MS = 10_000;

/** The requests of one transport. */
export class BrokerConnection {
  readonly context: TransportContext;
  readonly #client: ClientInUse;
  readonly #prefix: string | undefined;
  readonly #supervised: SupervisedConnection<ClientInUse>;
  readonly #urls: Map<string, Promise<string>> = new Map();
  readonly #closing: AbortController = new AbortController();
  #lastError: Error | undefined;

  /**
   * @param client The client.
   * @param context Clock, random numbers and events.
   * @param options The start of every queue URL; `probe: false` opens without a request.
   */
  constructor(
    client: ClientInUse,
    context: TransportContext,
    { prefix, probe = true }: { readonly prefix: string | undefined; readonly probe?: boolean },
  ) {
    this.context = context;
    this.#client = client;
    this.#prefix = prefix;
    this.#supervised = new SupervisedConnection<ClientInUse>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: async (signal) => {
        if (!probe) return client;
        await client.call("ListQueues", { MaxResults: 1 }, signal).catch((error) => {
          // Many roles may not list queues. The refusal proves that SQS knows the credentials.
          if (!isDenied(error)) throw connectionError("connect to SQS", error);
        });
        return client;
      },
      // The next dial uses the same client.
      destroy: () => {},
      emit: (event) => {
        if (event.code === "up") return context.emit({ type: "connected" });
        this.#lastError = event.error;
        if (event.code === "lost") context.emit({ type: "disconnected", error: event.error });
      },
    });
  }

  /** Aborted by `close`. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /** Proves that SQS answers and knows the credentials. */
  async open(): Promise<void> {
    await this.#supervised.open();
  }

  /**
   * Sends one request.
   *
   * @param signal Aborts the request.
   * @param pollMs The wait of a long poll, in milliseconds.
   * @throws {UnsentError} while the connection is lost or closed.
   */
  async call<Name extends keyof Calls>(
    name: Name,
    input: Calls[Name][0],
    signal: AbortSignal = this.closing,
    pollMs: number = 0,
  ): Promise<Calls[Name][1]> {
    if (this.closing.aborted) throw new UnsentError("the transport is closed", { fatal: true });
    if (this.#supervised.current === undefined) {
      const { message, fatal, cause } = connectionError("reach SQS", this.#lastError);
      throw new UnsentError(message, { fatal, cause });
    }
    const timeoutMs = pollMs + ANSWER_TIMEOUT_MS;
    return await within(timeoutMs, this.context.clock, signal, async (over) => {
      try {
        // A function for credentials may ignore the signal.
        return await unlessAborted(this.#client.call(name, input, over), over);
      } catch (cause) {
        if (signal.aborted || errorKindOf(cause) !== "lost") throw cause;
        const error = over.aborted
          ? new ConnectionError(`no answer within ${timeoutMs} ms`, { cause })
          : asError(cause);
        this.#supervised.drop(error);
        throw error;
      }
    });
  }

  /**
   * Returns the URL of a queue. Without a prefix it asks SQS once for each name. Contract: S5.
   *
   * @throws {UnsentError} fatal when the queue does not exist.
   */
  async urlOf(queue: string): Promise<string> {
    if (this.#prefix !== undefined) return `${this.#prefix}/${queue}`;
    const url = this.#urls.get(queue) ?? this.call("GetQueueUrl", { QueueName: queue }).then(
      ({ QueueUrl }) => QueueUrl,
      (cause) => {
        this.#urls.delete(queue);
        const { message, fatal } = connectionError(`find queue '${queue}'`, cause);
        throw new UnsentError(message, { cause, fatal: fatal || errorKindOf(cause) === "refused" });
      },
    );
    this.#urls.set(queue, url);
    return await url;
  }

  /** Aborts the open requests and destroys the client. */
  close(): void {
    this.#closing.abort();
    this.#supervised.close();
    this.#client.destroy();
  }
}
