/**
 * A publish-only transport that uses the Service Bus REST API. Each message gets an outcome:
 * confirmed, failed, or _uncertain_ if the service may have stored it.
 *
 * @module
 */

import {
  BabelQueueError,
  callable,
  checkOptions,
  combineSignals,
  ConnectionError,
  failedOutcome,
  isTooLargeError,
  markRefusal,
  messageOf,
  neverConnected,
  type Outgoing,
  permissionError,
  publishOnlyTransport,
  type PublishOutcome,
  raceAbort,
  reconnectDelayMs,
  refusalOf,
  tooLargeOutcome,
  type Transport,
  type TransportContext,
  uncertainOutcome,
  urlAndOptions,
  warnOfTwoLogins,
} from "@bq/core/transport";
import { assertPublishTarget, COMPANION_NAMING_RULES } from "../connecting/entities.ts";
import { toNative } from "../message.ts";
import {
  hasSessions,
  httpUrl,
  type Namespace,
  NAMESPACE_CHECKS,
  type NamespaceOptions,
  parseNamespace,
} from "../options.ts";
import { serviceBusCapabilities, serviceBusPolicy } from "../policy.ts";
import { authorizationHeader, tokenProvider } from "../connecting/tokens.ts";
import { withOptionsOfUrl } from "../connecting/url_keys.ts";
import { nextRequest, type SendRequest } from "./requests.ts";

/** Options of {@linkcode serviceBusRest}. */
export interface ServiceBusRestOptions extends NamespaceOptions {
  /**
   * The function that makes the HTTP requests.
   *
   * @default {fetch}
   */
  readonly client?: (url: string, init: RequestInit) => Promise<Response>;
}

/**
 * Creates a publish-only transport for Azure Service Bus. Opening it sends no request, so a wrong
 * key or a missing queue is reported by the first publish. It reads no environment variables. If a
 * `credentials` function throws, the transport calls it again until the publish times out.
 *
 * @param options A connection string, or {@linkcode ServiceBusRestOptions}.
 * @param more More options, when `options` is a connection string or a URL.
 * @returns The transport, for the constructor of `BabelQueue`.
 * @throws {BabelQueueError} `invalid_option`, with the option and the reason.
 *
 * @example Publish from the edge
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { serviceBusRest } from "@bq/azure-service-bus/rest";
 *
 * const url = "Endpoint=sb://shop.servicebus.windows.net;SharedAccessKeyName=edge;SharedAccessKey=key";
 * const bq = new BabelQueue(serviceBusRest(url), { queue: "orders" });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await bq.close();
 * ```
 */
export function serviceBusRest(
  options: string | ServiceBusRestOptions,
  more?: Omit<ServiceBusRestOptions, "url">,
): Transport {
  const mergedOptions = withOptionsOfUrl(urlAndOptions<ServiceBusRestOptions>(options, more));
  const validOptions = checkOptions(mergedOptions, { ...NAMESPACE_CHECKS, client: callable });
  const namespace = parseNamespace(validOptions);
  return publishOnlyTransport({
    name: "azure-service-bus",
    subpath: "@bq/azure-service-bus/rest",
    capabilities: serviceBusCapabilities(validOptions.sessions === true),
    policy: serviceBusPolicy(),
    forCompanion: COMPANION_NAMING_RULES,
  }, (context, closeSignal) => {
    warnOfTwoLogins(validOptions.credentials, namespace.urlCredentials, context);
    return (queue, messages, timeoutSignal) => {
      // `signal` aborts when either input does, and `removeListeners` detaches it from both.
      const { signal, end: removeListeners } = combineSignals([timeoutSignal, closeSignal]);
      return publish({ queue, options: validOptions, namespace, context, signal }, messages)
        .finally(removeListeners);
    };
  });
}

interface PublishCall {
  readonly queue: string;
  readonly options: ServiceBusRestOptions;
  readonly namespace: Namespace;
  readonly context: TransportContext;
  readonly signal: AbortSignal;
}

/**
 * Sends one request at a time to preserve order. Stops batching once a batch is refused. After an
 * unconfirmed request, the later messages of its session fail unsent, so that they do not overtake.
 */
async function publish(
  call: PublishCall,
  messages: readonly Outgoing[],
): Promise<PublishOutcome[]> {
  const { queue, options, context } = call;
  const operation = `publish to '${queue}'`;
  assertPublishTarget(queue);
  const target = { queue, context, sessions: hasSessions(options, queue) };
  const nativeMessages = messages.map((outgoing) => toNative(outgoing, target));
  const outcomes: PublishOutcome[] = [];
  const withheldOutcomeBySession = new Map<string | undefined, PublishOutcome>();
  // If time runs out during throttling, the unsent messages share that cause. A `ConnectionError`
  // of their own would make an outbox relay hold up every queue, as in an outage.
  let throttledOutcome: PublishOutcome | undefined;
  for (let mayBatch = true; outcomes.length < nativeMessages.length;) {
    // The messages of a request share their key, so the first one gives the request's session.
    const first = nativeMessages[outcomes.length]!;
    const sessionId = first instanceof Error ? undefined : first.sessionId;
    const withheldOutcome = withheldOutcomeBySession.get(sessionId);
    if (withheldOutcome !== undefined) {
      outcomes.push(withheldOutcome);
      continue;
    }
    // If `nextRequest` throws, only the first remaining message fails.
    let messageCount = 1;
    let outcome: PublishOutcome | "split";
    try {
      const request = nextRequest(nativeMessages, outcomes.length, mayBatch);
      messageCount = request.count;
      outcome = throttledOutcome ?? await sendWithRetries(call, request);
    } catch (error) {
      outcome = error instanceof BabelQueueError
        ? { status: "failed", error }
        : failedOutcome(operation, error);
      if (call.signal.aborted && refusalOf(error) === "later") throttledOutcome = outcome;
    }
    if (outcome === "split") {
      mayBatch = false;
      continue;
    }
    outcomes.push(...Array<PublishOutcome>(messageCount).fill(outcome));
    if (sessionId === undefined || outcome.status === "confirmed") continue;
    // A message that is too large can never be published, so there is nothing to overtake.
    if (isTooLargeError(outcome.error)) continue;
    // An unsent message is never uncertain.
    const reason = "an earlier message of the same call was not confirmed";
    withheldOutcomeBySession.set(
      sessionId,
      outcome.status === "failed" ? outcome : failedOutcome(operation, outcome.error, reason),
    );
  }
  return outcomes;
}

/**
 * Sends one request. It retries until `signal` aborts if the service throttles or is unreachable,
 * or if no token is available. It throws only if the service has stored nothing.
 *
 * @returns The outcome of every message in the request, or `"split"` if a batch was refused and its
 *   messages should be sent one by one.
 */
async function sendWithRetries(
  { queue, options, namespace, context: { clock, random }, signal }: PublishCall,
  { count, headers, body }: SendRequest,
): Promise<PublishOutcome | "split"> {
  const { client = fetch } = options;
  const operation = `publish to '${queue}'`;
  const url = httpUrl(namespace, queue);
  const provider = tokenProvider(namespace.login, clock, signal);
  for (let failureCount = 0;; failureCount++) {
    const waitOrThrow = async (error: Error): Promise<void> => {
      await clock.sleep(reconnectDelayMs(failureCount, random()), signal);
      if (signal.aborted) throw error;
    };
    let response: Response;
    let hasRequestStarted = false;
    try {
      const token = await raceAbort(authorizationHeader(provider, url), signal);
      signal.throwIfAborted();
      hasRequestStarted = true;
      response = await client(`${url}/messages`, {
        method: "POST",
        headers: { ...headers, authorization: token },
        body,
        redirect: "manual",
        signal,
      });
    } catch (cause) {
      // `permissionError` recognizes a missing Deno permission, which no retry can fix.
      const error = permissionError(operation, cause);
      if (error) return { status: "failed", error };
      if (hasRequestStarted && !neverConnected(cause)) return uncertainOutcome(operation, cause);
      await waitOrThrow(new ConnectionError(`Cannot ${operation}: ${messageOf(cause)}`, { cause }));
      continue;
    }
    const { status } = response;
    const detail = /<Detail>([^<]*)/.exec(await response.text().catch(() => ""))?.[1] ?? "";
    if (status === 201) return { status: "confirmed" };
    const error = new Error(`HTTP status ${status}${detail ? `, ${detail}` : ""}`);
    if ([401, 404, 410].includes(status)) {
      // The login was refused (401) or the queue or topic does not exist (404, 410). That is fatal,
      // except for an expired Entra ID token, because the next publish may get a new one.
      const isRenewable = "entra" in namespace.login && /expired/i.test(detail);
      throw new ConnectionError(`Cannot ${operation}: ${error.message}`, { fatal: !isRenewable });
    }
    const isThrottled = status === 429 || status === 503;
    const isFull = status === 403 && /quota ?exceeded|maximum entity size/i.test(detail);
    if (isThrottled || isFull) markRefusal(error, "later");
    if (isThrottled) await waitOrThrow(error);
    else if (status >= 500 || status === 408) return uncertainOutcome(operation, error);
    else if (count > 1) return "split";
    // Status 403 can also mean that the queue or topic is full, so the text decides.
    else if (status === 413 || (status === 403 && /exceeds? the limit|too large/i.test(detail))) {
      return tooLargeOutcome(operation, error.message, error);
    } else throw error;
  }
}
