/**
 * Sends requests to SQS, caches queue URLs, and supervises the connection of the full transport.
 *
 * @module
 */

import {
  asError,
  ConnectionError,
  Refusals,
  SupervisedConnection,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import type { Calls, ClientInUse, Progress } from "./client.ts";
import {
  connectionError,
  errorKindOf,
  isDenied,
  isExpiredToken,
  isMissingQueue,
  reasonOf,
  StaleTokenError,
  UnsentError,
} from "./errors.ts";

/** Timeout of a request, in addition to the wait of a long poll. */
const ANSWER_TIMEOUT_MS = 15_000;
const DIAL_TIMEOUT_MS = 10_000;
/** The most probes of one attempt to connect. */
const MAX_PROBES = 100;

/** A request has timed out. */
class NoAnswerError extends ConnectionError {}
/**
 * Time after which the refusal of a request that worked before is fatal. An operator can create a deleted
 * queue again after 60 s, and a new key or policy needs time to reach every server.
 */
export const REFUSAL_TIMEOUT_MS = 120_000;
/** The date of an answer has whole seconds, so a smaller difference of the clocks proves nothing. */
const MIN_SKEW_MS = 5_000;

/** Options of one request. */
interface CallOptions {
  /** The wait of a long poll, in milliseconds. */
  readonly pollMs?: number;
  readonly progress?: Progress;
}

/** The requests of one transport. The edge producer needs no more than this. */
export class Requests {
  readonly context: TransportContext;
  /** Aborted when the transport closes. */
  readonly closing: AbortSignal;
  readonly #client: ClientInUse;
  readonly #prefix: string | undefined;
  readonly #urls: Map<string, Promise<string>> = new Map();
  /** The start of the URLs in the account of the credentials, once a lookup has shown it. */
  #ownPrefix: string | undefined;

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
   */
  call<Name extends keyof Calls>(
    name: Name,
    input: Calls[Name][0],
    signal: AbortSignal = this.closing,
    { pollMs = 0, progress }: CallOptions = {},
  ): Promise<Calls[Name][1]> {
    const timeoutMs = pollMs + ANSWER_TIMEOUT_MS;
    const late = (): Error =>
      signal.aborted
        ? new ConnectionError("closed before the answer")
        : new NoAnswerError(`no answer within ${timeoutMs} ms`);
    const call = (over: AbortSignal): Promise<Calls[Name][1]> =>
      this.#client.call(name, input, over, progress).catch((cause) => {
        if (isExpiredToken(cause) && this.#client.renews) {
          throw new StaleTokenError(reasonOf(name, cause), { cause });
        }
        throw over.aborted ? late() : cause;
      });
    // A function for credentials may ignore the signal, so the wait ends here.
    return withTimeout(timeoutMs, this.context.clock, signal, call, late);
  }

  /** Returns the time on the clock of SQS, in Unix milliseconds. */
  serverNowMs(): number {
    const skewMs = this.#client.skewMs();
    return this.context.clock.now() + (Math.abs(skewMs) < MIN_SKEW_MS ? 0 : skewMs + 1_000);
  }

  /**
   * Returns the URL of a queue. Without a prefix it asks SQS once for each name. Contract: S5.
   *
   * @param account The owner of the queue, where an ARN names it. It replaces the account of the prefix.
   * @throws {UnsentError} fatal when the URL cannot be found, or the queue is given by its URL or ARN.
   */
  async urlOf(queue: string, account?: string): Promise<string> {
    if (/^(https?:\/\/|arn:)/i.test(queue)) {
      throw new UnsentError(
        `Cannot find queue '${queue}': give its name, '${
          queue.split(/[/:]/).at(-1)
        }', not its URL ` +
          "or ARN; the option 'prefix' takes the URL up to the account",
        { fatal: true },
      );
    }
    if (this.#prefix !== undefined) {
      return `${account ? this.#prefix.replace(/\d{12}$/, account) : this.#prefix}/${queue}`;
    }
    return await this.#lookUp(queue, account).catch((error: UnsentError) => {
      const url = this.#derive(queue, account, error);
      this.#urls.set(`${account ?? ""}/${queue}`, Promise.resolve(url));
      return url;
    });
  }

  /**
   * Returns the URL of the dead-letter queue for a queue of an account: the one in that account, else the one of the
   * credentials. If neither can be looked up, it is the first. A prefix names the account itself.
   */
  async urlPreferringAccount(queue: string, account: string): Promise<string> {
    if (this.#prefix !== undefined) return await this.urlOf(queue);
    return await this.#lookUp(queue, account).catch((error: UnsentError) => {
      if (!error.fatal) throw error;
      // The derived URL is not kept, because the queue may yet be created in either account.
      return this.#lookUp(queue).catch((error) => this.#derive(queue, account, error));
    });
  }

  #lookUp(queue: string, account?: string): Promise<string> {
    const name = `${account ?? ""}/${queue}`;
    const input = { QueueName: queue, ...(account && { QueueOwnerAWSAccountId: account }) };
    const url = this.#urls.get(name) ?? this.call("GetQueueUrl", input).then(
      ({ QueueUrl }) => {
        if (!account && QueueUrl?.endsWith(name)) this.#ownPrefix = QueueUrl.slice(0, -name.length);
        return QueueUrl;
      },
      (cause) => {
        this.#urls.delete(name);
        const { message, fatal } = connectionError(`find queue '${queue}'`, cause);
        const refused = errorKindOf(cause) === "refused" && !(cause instanceof StaleTokenError);
        const cure = isMissingQueue(cause)
          ? "; if it exists, allow sqs:GetQueueUrl or set 'prefix'"
          : "";
        throw new UnsentError(message + cure, { cause, fatal: fatal || refused });
      },
    );
    this.#urls.set(name, url);
    return url;
  }

  /**
   * SQS tells a role without `sqs:GetQueueUrl` that the queue does not exist, although the role may use it. Where
   * the account is known, so is the URL, and the request itself shows whether the queue is there.
   *
   * @throws {UnsentError} the error of the lookup, when it is no refusal or the account is unknown.
   */
  #derive(queue: string, account: string | undefined, error: UnsentError): string {
    const endpoint = this.#client.endpoint?.();
    const prefix = account ? endpoint && `${endpoint}/${account}` : this.#ownPrefix;
    if (!prefix || !(isMissingQueue(error.cause) || isDenied(error.cause))) throw error;
    return `${prefix}/${queue}`;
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
  /** The open requests, and the most that there have been. The pool of sockets is no larger than that. */
  #open = 0;
  #mostOpen = 0;
  /** The probes of the next attempt to connect. */
  #probes = 1;

  constructor(...parts: ConstructorParameters<typeof Requests>) {
    super(...parts);
    const [client, context] = parts;
    this.#client = client;
    const refusals = new Refusals(context.clock, REFUSAL_TIMEOUT_MS);
    this.#supervised = new SupervisedConnection<ClientInUse>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      dial: (signal) => this.#probe(signal).then(() => client),
      // The next dial uses the same client.
      destroy: () => {},
      emit: (event) => {
        if (event.code === "up") {
          refusals.forget("connect");
          return context.emit({ type: "connected" });
        }
        const { message, fatal, cause } = connectionError("connect to SQS", event.error);
        const passing = fatal && !refusals.record("connect");
        this.#lastError = passing ? new ConnectionError(message, { cause }) : event.error;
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
    options?: CallOptions,
  ): Promise<Calls[Name][1]> {
    if (this.#supervised.current === undefined) {
      const { message, fatal, cause } = connectionError("reach SQS", this.#lastError);
      throw new UnsentError(message, { fatal, cause });
    }
    this.#mostOpen = Math.max(this.#mostOpen, ++this.#open);
    try {
      return await super.call(name, input, signal, options);
    } catch (error) {
      if (error instanceof NoAnswerError) this.#suspectPool();
      if (!signal.aborted && errorKindOf(error) === "lost") this.#supervised.drop(asError(error));
      throw error;
    } finally {
      this.#open--;
    }
  }

  /** Stops reconnecting and destroys the client. */
  close(): void {
    this.#supervised.close();
    this.#client.destroy();
  }

  /**
   * A NAT that drops connections silently leaves the pool full of dead sockets, and each request would wait on the
   * next one. So after a timeout, more probes go out at once than the pool has sockets.
   */
  #suspectPool(): void {
    this.#probes = Math.min(this.#mostOpen + 1, MAX_PROBES);
  }

  /** The first answer aborts the other probes, which closes their sockets. */
  async #probe(signal: AbortSignal): Promise<void> {
    const over = new AbortController();
    const giveUp = (): void => {
      this.#suspectPool();
      over.abort(signal.reason);
    };
    const probe = (): Promise<unknown> =>
      this.#client.call("ListQueues", { MaxResults: 1 }, over.signal).catch((error) => {
        // Many roles may not list queues. The refusal proves that SQS knows the credentials.
        if (!isDenied(error)) throw connectionError("connect to SQS", error);
      });
    const length = this.#probes;
    this.#probes = 1;
    signal.addEventListener("abort", giveUp, { once: true });
    try {
      await Promise.race(Array.from({ length }, probe));
    } finally {
      signal.removeEventListener("abort", giveUp);
      over.abort();
    }
  }
}
