/**
 * Sends requests to SQS, caches queue URLs, and supervises the connection of the full transport.
 *
 * @module
 */

import {
  asError,
  ConnectionError,
  SupervisedConnection,
  type TransportContext,
  unlessAborted,
  withTimeout,
} from "@bq/core/transport";
import type { Calls, ClientInUse } from "./client.ts";
import { connectionError, errorKindOf, isDenied, UnsentError } from "./errors.ts";

/** Time-out of a request, in addition to the wait of a long poll. */
const ANSWER_TIMEOUT_MS = 15_000;
const DIAL_TIMEOUT_MS = 10_000;

/** The requests of one transport. The edge producer needs no more than this. */
export class Requests {
  readonly context: TransportContext;
  /** Aborted when the transport closes. */
  readonly closing: AbortSignal;
  readonly #client: ClientInUse;
  readonly #prefix: string | undefined;
  readonly #urls: Map<string, Promise<string>> = new Map();

  /** @param prefix The start of every queue URL, where it is known. */
  constructor(
    client: ClientInUse,
    context: TransportContext,
    prefix: string | undefined,
    closing: AbortSignal,
  ) {
    this.context = context;
    this.closing = closing;
    this.#client = client;
    this.#prefix = prefix;
  }

  /**
   * Sends one request.
   *
   * @param signal Aborts the request.
   * @param pollMs The wait of a long poll, in milliseconds.
   */
  call<Name extends keyof Calls>(
    name: Name,
    input: Calls[Name][0],
    signal: AbortSignal = this.closing,
    pollMs: number = 0,
  ): Promise<Calls[Name][1]> {
    const timeoutMs = pollMs + ANSWER_TIMEOUT_MS;
    // A function for credentials may ignore the signal, so the wait ends here.
    return withTimeout(
      timeoutMs,
      this.context.clock,
      signal,
      (over) =>
        unlessAborted(this.#client.call(name, input, over), over).catch((cause) => {
          if (!over.aborted) throw cause;
          const message = signal.aborted
            ? "closed before the answer"
            : `no answer within ${timeoutMs} ms`;
          throw new ConnectionError(message, { cause });
        }),
    );
  }

  /**
   * Returns the URL of a queue. Without a prefix it asks SQS once for each name. Contract: S5.
   *
   * @throws {UnsentError} fatal when the queue does not exist, or is given by its URL or ARN.
   */
  async urlOf(queue: string): Promise<string> {
    if (/^(https?:\/\/|arn:)/i.test(queue)) {
      throw new UnsentError(
        `Cannot find queue '${queue}': give its name, '${
          queue.split(/[/:]/).at(-1)
        }', not its URL ` +
          "or ARN; the option 'prefix' takes the URL up to the account",
        { fatal: true },
      );
    }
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
}

/**
 * Adds supervision. HTTP has no lasting connection: it counts as lost when a request gets no answer, and
 * as up when the probe gets one.
 */
export class BrokerConnection extends Requests {
  readonly #client: ClientInUse;
  readonly #supervised: SupervisedConnection<ClientInUse>;
  #lastError: Error = new Error("the transport is closed");

  constructor(...parts: ConstructorParameters<typeof Requests>) {
    super(...parts);
    const [client, context] = parts;
    this.#client = client;
    this.#supervised = new SupervisedConnection<ClientInUse>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: async (signal) => {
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

  /** Proves that SQS answers and knows the credentials. */
  async open(): Promise<void> {
    await this.#supervised.open();
  }

  /** @throws {UnsentError} while the connection is lost. */
  override async call<Name extends keyof Calls>(
    name: Name,
    input: Calls[Name][0],
    signal: AbortSignal = this.closing,
    pollMs?: number,
  ): Promise<Calls[Name][1]> {
    if (this.#supervised.current === undefined) {
      const { message, fatal, cause } = connectionError("reach SQS", this.#lastError);
      throw new UnsentError(message, { fatal, cause });
    }
    try {
      return await super.call(name, input, signal, pollMs);
    } catch (error) {
      if (!signal.aborted && errorKindOf(error) === "lost") this.#supervised.drop(asError(error));
      throw error;
    }
  }

  /** Stops reconnecting and destroys the client. */
  close(): void {
    this.#supervised.close();
    this.#client.destroy();
  }
}
