/**
 * The transport that only publishes, over the REST interface of Service Bus.
 *
 * @module
 */

import {
  BabelQueueError,
  callable,
  checkOptions,
  ConnectionError,
  failedOutcome,
  firstOf,
  messageOf,
  neverConnected,
  type Outgoing,
  permissionError,
  publishOnlyTransport,
  type PublishOutcome,
  reconnectDelayMs,
  tooLargeOutcome,
  type Transport,
  type TransportContext,
  uncertainOutcome,
  urlAndOptions,
  warnOfTwoLogins,
} from "@bq/core/transport";
import { assertPublishTarget, COMPANION_NAMES } from "../connecting/entities.ts";
import { toNative } from "../message.ts";
import {
  hasSessions,
  httpUrl,
  type Namespace,
  NAMESPACE_CHECKS,
  namespaceOf,
  type NamespaceOptions,
} from "../options.ts";
import { serviceBusCapabilities, serviceBusPolicy } from "../policy.ts";
import { authorization, tokenProvider } from "../connecting/tokens.ts";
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
 * Makes a transport on Azure Service Bus that only publishes. It makes no request when it opens, so
 * the first publish reports a wrong key or a missing queue.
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
  more?: Omit<ServiceBusRestOptions, "url"> | number,
): Transport {
  const given = withOptionsOfUrl(urlAndOptions<ServiceBusRestOptions>(options, more));
  const checked = checkOptions(given, { ...NAMESPACE_CHECKS, client: callable });
  const namespace = namespaceOf(checked);
  return publishOnlyTransport({
    name: "azure-service-bus",
    subpath: "@bq/azure-service-bus/rest",
    capabilities: serviceBusCapabilities(checked.sessions === true),
    policy: serviceBusPolicy(),
    forCompanion: COMPANION_NAMES,
  }, (context, closing) => {
    warnOfTwoLogins(checked.credentials, namespace.inUrl, context);
    return (queue, messages, deadline) => {
      const { signal, end } = firstOf([deadline, closing]);
      return publish({ queue, options: checked, namespace, context, signal }, messages).finally(
        end,
      );
    };
  });
}

/** The inputs of one publish. */
interface Call {
  readonly queue: string;
  readonly options: ServiceBusRestOptions;
  readonly namespace: Namespace;
  readonly context: TransportContext;
  readonly signal: AbortSignal;
}

/** Sends the requests one after the other, which keeps the order. */
async function publish(call: Call, messages: readonly Outgoing[]): Promise<PublishOutcome[]> {
  const { queue, options, context } = call;
  const doing = `publish to '${queue}'`;
  assertPublishTarget(queue);
  const write = { queue, context, sessions: hasSessions(options, queue) };
  const natives = messages.map((outgoing) => toNative(outgoing, write));
  const outcomes: PublishOutcome[] = [];
  for (let batches = true; outcomes.length < natives.length;) {
    let count = 1;
    let outcome: PublishOutcome | "split";
    try {
      const request = nextRequest(natives, outcomes.length, batches);
      count = request.count;
      outcome = await send(call, request);
    } catch (error) {
      outcome = error instanceof BabelQueueError
        ? { status: "failed", error }
        : failedOutcome(doing, error);
    }
    if (outcome === "split") batches = false;
    else outcomes.push(...Array<PublishOutcome>(count).fill(outcome));
  }
  return outcomes;
}

/**
 * Sends one request, and again while the service throttles, cannot be reached, or no token comes. It throws
 * when nothing was stored.
 */
async function send(
  { queue, options, namespace, context: { clock, random }, signal }: Call,
  { count, headers, body }: SendRequest,
): Promise<PublishOutcome | "split"> {
  const { client = fetch } = options;
  const doing = `publish to '${queue}'`;
  const url = httpUrl(namespace, queue);
  const tokens = tokenProvider(namespace.login, clock, signal);
  for (let failures = 0;; failures++) {
    const backOff = async (error: Error): Promise<void> => {
      await clock.sleep(reconnectDelayMs(failures, random()), signal);
      if (signal.aborted) throw error;
    };
    let response: Response;
    let sent = false;
    try {
      const token = await firstOf(authorization(tokens, url), signal);
      signal.throwIfAborted();
      sent = true;
      response = await client(`${url}/messages`, {
        method: "POST",
        headers: { ...headers, authorization: token },
        body,
        redirect: "manual",
        signal,
      });
    } catch (cause) {
      const error = permissionError(doing, cause);
      if (error) return { status: "failed", error };
      if (sent && !neverConnected(cause)) return uncertainOutcome(doing, cause);
      await backOff(new ConnectionError(`Cannot ${doing}: ${messageOf(cause)}`, { cause }));
      continue;
    }
    const { status } = response;
    const detail = /<Detail>([^<]*)/.exec(await response.text().catch(() => ""))?.[1] ?? "";
    if (status === 201) return { status: "confirmed" };
    const error = new Error(`HTTP status ${status}${detail ? `, ${detail}` : ""}`);
    if ([401, 404, 410].includes(status)) {
      // A credential can have a new token for the next publish.
      const renewable = "entra" in namespace.login && /expired/i.test(detail);
      throw new ConnectionError(`Cannot ${doing}: ${error.message}`, { fatal: !renewable });
    }
    if (status === 429 || status === 503) await backOff(error);
    else if (status >= 500 || status === 408) return uncertainOutcome(doing, error);
    else if (count > 1) return "split";
    // Status 403 also means that the entity is full.
    else if (status === 413 || (status === 403 && /exceeds? the limit|too large/i.test(detail))) {
      return tooLargeOutcome(doing, error.message, error);
    } else throw error;
  }
}
