/**
 * Sends the transport's requests to SQS, in two layers:
 *
 * - `RequestSender` adds timeouts and resolves queue names to URLs. It is all that the publish-only
 *   `fetch` transport needs.
 * - `BrokerConnection` adds a connection state for the full transport. HTTP has no lasting
 *   connection, so it counts as _lost_ when a request gets no response, and as _up_ again when a
 *   _probe_ (a small `ListQueues` request) shows that SQS recognizes the credentials.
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
import type { Calls, ClientAdapter, Progress } from "./client.ts";
import {
  connectionError,
  describeFailure,
  errorKindOf,
  isDenied,
  isExpiredToken,
  isMissingQueue,
  StaleTokenError,
  UnsentError,
} from "./errors.ts";

/** The timeout of a request, on top of the wait time of a long poll. */
const RESPONSE_TIMEOUT_MS = 15_000;
const CONNECT_TIMEOUT_MS = 10_000;
/** Maximum number of concurrent probes in one attempt to connect. See `#raiseProbeCount`. */
const MAX_PROBES = 100;

/** SQS did not respond to a request before its timeout. */
class NoAnswerError extends ConnectionError {}

/**
 * How long SQS may refuse a request that used to work before that is fatal. A deleted queue can be
 * recreated after 60 s, and a new key or policy takes time to reach every server.
 */
export const REFUSAL_TIMEOUT_MS = 120_000;
/** A response's `Date` header has only whole seconds, so a smaller clock skew is ignored. */
const MIN_SKEW_MS = 5_000;

interface CallOptions {
  /** The wait time of a long poll, which extends the timeout. */
  readonly pollMs?: number;
  readonly progress?: Progress;
}

/** Sends the requests of one transport, and caches its queue URLs. */
export class RequestSender {
  readonly context: TransportContext;
  /** Aborted when the transport closes. */
  readonly closing: AbortSignal;
  readonly #client: ClientAdapter;
  readonly #urlPrefix: string | undefined;
  /** URL lookups by `<account>/<queue>`. The account is empty if it is the credentials' own. */
  readonly #urlCache: Map<string, Promise<string>> = new Map();
  /** The URL prefix of the credentials' own account, once a lookup has revealed it. */
  #ownAccountPrefix: string | undefined;

  /** @param prefix The part of every queue URL before the queue's name, if it is configured. */
  constructor(
    client: ClientAdapter,
    context: TransportContext,
    prefix: string | undefined,
    closing: AbortSignal,
  ) {
    this.context = context;
    this.closing = closing;
    this.#client = client;
    this.#urlPrefix = prefix;
  }

  /** Sends one request. Rejects if it times out or `signal` aborts. */
  call<Name extends keyof Calls>(
    name: Name,
    input: Calls[Name][0],
    signal: AbortSignal = this.closing,
    { pollMs = 0, progress }: CallOptions = {},
  ): Promise<Calls[Name][1]> {
    const timeoutMs = pollMs + RESPONSE_TIMEOUT_MS;
    const noAnswerError = (): Error =>
      signal.aborted
        ? new ConnectionError("the request was aborted before SQS responded")
        : new NoAnswerError(`no response within ${timeoutMs} ms`);
    const send = (requestSignal: AbortSignal): Promise<Calls[Name][1]> =>
      this.#client.call(name, input, requestSignal, progress).catch((cause) => {
        if (isExpiredToken(cause) && this.#client.canRenewCredentials) {
          throw new StaleTokenError(describeFailure(name, cause), { cause });
        }
        throw requestSignal.aborted ? noAnswerError() : cause;
      });
    // A credentials function may ignore the signal, so `withTimeout` stops waiting by itself.
    return withTimeout(timeoutMs, this.context.clock, signal, send, noAnswerError);
  }

  /**
   * Estimates SQS's time in Unix milliseconds. The skew comes from a `Date` header, which drops the
   * fraction of a second and so may be up to a second too low. One second is added to cover that.
   */
  serverNowMs(): number {
    const skewMs = this.#client.skewMs();
    return this.context.clock.now() + (Math.abs(skewMs) < MIN_SKEW_MS ? 0 : skewMs + 1_000);
  }

  /**
   * Returns a queue's URL, from the prefix or else from one lookup per name. Contract: S5.
   *
   * @param account The queue's owner, if known from an ARN. It replaces the account in the prefix.
   * @throws {UnsentError} if the URL cannot be found. The error is fatal unless the failure is
   *   temporary. It is also fatal if `queue` is a URL or an ARN instead of a name.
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
    if (this.#urlPrefix !== undefined) {
      // The prefix ends with an AWS account id, which has 12 digits.
      return `${account ? this.#urlPrefix.replace(/\d{12}$/, account) : this.#urlPrefix}/${queue}`;
    }
    return await this.#lookUpUrl(queue, account).catch((error: UnsentError) => {
      const url = this.#deriveUrl(queue, account, error);
      this.#urlCache.set(`${account ?? ""}/${queue}`, Promise.resolve(url));
      return url;
    });
  }

  /**
   * Returns the URL of the dead-letter queue for a source queue that belongs to `account`. It tries
   * that account first and then the credentials' own. If both lookups are refused, it assumes
   * `account`. A configured prefix overrides all this, because it includes an account.
   */
  async deadLetterQueueUrl(queue: string, account: string): Promise<string> {
    if (this.#urlPrefix !== undefined) return await this.urlOf(queue);
    return await this.#lookUpUrl(queue, account).catch((error: UnsentError) => {
      if (!error.fatal) throw error;
      // A derived URL is not cached here, because the queue may yet be created in either account.
      return this.#lookUpUrl(queue).catch((error) => this.#deriveUrl(queue, account, error));
    });
  }

  /** Calls `GetQueueUrl`, or returns its cached result. Failures are not cached. */
  #lookUpUrl(queue: string, account?: string): Promise<string> {
    const cacheKey = `${account ?? ""}/${queue}`;
    const input = { QueueName: queue, ...(account && { QueueOwnerAWSAccountId: account }) };
    const url = this.#urlCache.get(cacheKey) ?? this.call("GetQueueUrl", input).then(
      ({ QueueUrl }) => {
        // Without an account, the key is `/<queue>`, which is also how the URL should end.
        if (!account && QueueUrl?.endsWith(cacheKey)) {
          this.#ownAccountPrefix = QueueUrl.slice(0, -cacheKey.length);
        }
        return QueueUrl;
      },
      (cause) => {
        this.#urlCache.delete(cacheKey);
        const { message, fatal } = connectionError(`find queue '${queue}'`, cause);
        const isRefused = errorKindOf(cause) === "refused" && !(cause instanceof StaleTokenError);
        const hint = isMissingQueue(cause)
          ? "; if it exists, allow sqs:GetQueueUrl or set 'prefix'"
          : "";
        throw new UnsentError(message + hint, { cause, fatal: fatal || isRefused });
      },
    );
    this.#urlCache.set(cacheKey, url);
    return url;
  }

  /**
   * Builds a queue's URL after a refused lookup. SQS tells a role without `sqs:GetQueueUrl` that
   * the queue does not exist, even if the role may use it. But the URL follows from the account,
   * and the actual request will show whether the queue exists.
   *
   * @throws {UnsentError} `error`, if the lookup failed for another reason or the account's prefix
   *   is unknown.
   */
  #deriveUrl(queue: string, account: string | undefined, error: UnsentError): string {
    const endpoint = this.#client.endpoint?.();
    const prefix = account ? endpoint && `${endpoint}/${account}` : this.#ownAccountPrefix;
    if (!prefix || !(isMissingQueue(error.cause) || isDenied(error.cause))) throw error;
    return `${prefix}/${queue}`;
  }
}

/** Tracks whether SQS is reachable. While it is not, requests fail fast and probes are repeated. */
export class BrokerConnection extends RequestSender {
  readonly #client: ClientAdapter;
  readonly #supervised: SupervisedConnection<ClientAdapter>;
  /** Why the connection is down. Requests fail with this reason until it is up again. */
  #lastError: Error = new Error("the transport is closed");
  #inFlightCount = 0;
  /** The most requests ever in flight together, and so an upper bound on the socket pool's size. */
  #peakInFlightCount = 0;
  #nextProbeCount = 1;

  constructor(...args: ConstructorParameters<typeof RequestSender>) {
    super(...args);
    const [client, context] = args;
    this.#client = client;
    const refusals = new Refusals(context.clock, REFUSAL_TIMEOUT_MS);
    this.#supervised = new SupervisedConnection<ClientAdapter>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: CONNECT_TIMEOUT_MS,
      dial: (signal) => this.#sendProbes(signal).then(() => client),
      // There is nothing to destroy, because the next attempt to connect uses the same client.
      destroy: () => {},
      emit: (event) => {
        if (event.code === "up") {
          refusals.forget("connect");
          return context.emit({ type: "connected" });
        }
        const { message, fatal, cause } = connectionError("connect to SQS", event.error);
        // SQS may refuse valid credentials for a while, so a refusal is not yet reported as fatal.
        // `record` notes the refusal, and returns true once it has lasted `REFUSAL_TIMEOUT_MS`.
        const isToleratedRefusal = fatal && !refusals.record("connect");
        this.#lastError = isToleratedRefusal
          ? new ConnectionError(message, { cause })
          : event.error;
        if (event.code === "lost") context.emit({ type: "disconnected", error: event.error });
      },
    });
  }

  /** Checks that SQS is reachable and recognizes the credentials. */
  async open(): Promise<void> {
    await this.#supervised.open();
  }

  /** Sends one request, or fails immediately with an `UnsentError` while the connection is down. */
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
    this.#inFlightCount++;
    this.#peakInFlightCount = Math.max(this.#peakInFlightCount, this.#inFlightCount);
    try {
      return await super.call(name, input, signal, options);
    } catch (error) {
      if (error instanceof NoAnswerError) this.#raiseProbeCount();
      if (!signal.aborted && errorKindOf(error) === "lost") this.#supervised.drop(asError(error));
      throw error;
    } finally {
      this.#inFlightCount--;
    }
  }

  /** Stops reconnecting and destroys the client. */
  close(): void {
    this.#supervised.close();
    this.#client.destroy();
  }

  /**
   * A NAT that silently drops connections leaves the pool full of dead sockets, and each request
   * would time out on another one. So after a timeout, the next attempt to connect sends more
   * concurrent probes than the pool has sockets (up to `MAX_PROBES`), so that one of them gets a
   * new socket.
   */
  #raiseProbeCount(): void {
    this.#nextProbeCount = Math.min(this.#peakInFlightCount + 1, MAX_PROBES);
  }

  /** Sends the probes. The first to finish aborts the others, which closes their sockets. */
  async #sendProbes(signal: AbortSignal): Promise<void> {
    const cancelProbes = new AbortController();
    const onAbort = (): void => {
      this.#raiseProbeCount();
      cancelProbes.abort(signal.reason);
    };
    const probe = (): Promise<unknown> =>
      this.#client.call("ListQueues", { MaxResults: 1 }, cancelProbes.signal).catch((error) => {
        // Many roles may not list queues, but a denial proves that SQS recognizes the credentials.
        if (!isDenied(error)) throw connectionError("connect to SQS", error);
      });
    const probeCount = this.#nextProbeCount;
    this.#nextProbeCount = 1;
    signal.addEventListener("abort", onAbort, { once: true });
    try {
      await Promise.race(Array.from({ length: probeCount }, probe));
    } finally {
      signal.removeEventListener("abort", onAbort);
      cancelProbes.abort();
    }
  }
}
