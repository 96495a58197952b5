/**
 * Opens, monitors and destroys the AMQP connection to a Service Bus namespace. The transport's
 * publishers and subscriptions all share it, and `SupervisedConnection` reconnects it.
 *
 * The transport normally creates a new SDK client for each connection. A client that the user
 * passed in is reused instead: its login is not checked, and it is never pinged or destroyed.
 *
 * @module
 */

import { setMaxListeners } from "node:events";
import {
  ConnectionError,
  importClient,
  rethrow,
  sleep,
  SupervisedConnection,
  systemClock,
  type TransportContext,
  untilSilent,
} from "@bq/core/transport";
import type { SdkClient } from "./client.ts";
import { classifyError, connectionError, RefusalTracker } from "./errors.ts";
import type { Namespace, ResolvedOptions } from "./options.ts";
import {
  connect,
  destroyClient,
  installLivenessProbe,
  type LivenessProbe,
  namespaceOfClient,
  presentSignature,
  setManagementRequestDefaults,
  setTokenProvider,
} from "./internals.ts";
import { authorizationHeader, tokenProvider } from "./connecting/tokens.ts";

export const ANSWER_TIMEOUT_MS = 20_000;

/** The transport pings the service after receiving nothing for this long. */
const PING_AFTER_MS = 15_000;

/** After this long, the login check counts as passed. A wrong key then fails the first link. */
const LOGIN_CHECK_TIMEOUT_MS = 3_000;

/** The AMQP error sent when the service closes an idle connection or upgrades its node. */
const FORCED_CLOSE_CONDITION = "amqp:connection:forced";

export interface Connection {
  readonly client: SdkClient;
  /** Aborted when the connection is lost or closed. */
  readonly ended: AbortSignal;
  /**
   * Reports that a request timed out, so the connection may be dead. Reconnects if no delivery is
   * unsettled. Otherwise it does nothing, because reconnecting would lose the message locks.
   * `watchForSilence` still notices a dead connection, unless the user owns the client.
   */
  reportTimeout(cause: Error): void;
  destroy(): void;
}

/** Provides the current connection, and reconnects when it is lost. */
export type BrokerConnection = SupervisedConnection<Connection>;

/**
 * Creates the supervised connection, without connecting yet.
 *
 * @param hasLocks Returns true while a delivery is unsettled.
 * @param hasSubscriptions Returns true while a subscription is open.
 */
export async function createBrokerConnection(
  options: ResolvedOptions,
  context: TransportContext,
  hasLocks: () => boolean,
  hasSubscriptions: () => boolean,
): Promise<BrokerConnection> {
  const refusalTracker = new RefusalTracker(context.clock);
  const createClient = await loadClientFactory(options, context);
  // Undefined if the user owns the client.
  const namespace = "namespace" in options ? options.namespace : undefined;
  // True from the suppressed loss of an idle connection until the next connection event.
  let isLossSuppressed = false;
  return new SupervisedConnection<Connection>({
    clock: context.clock,
    random: () => context.random(),
    dialTimeoutMs: ANSWER_TIMEOUT_MS,
    async dial(signal, onLost) {
      const lifetime = childAbortController();
      const client = createClient(lifetime.signal);
      const destroy = (): void => {
        if (lifetime.signal.aborted) return;
        const cause = new ConnectionError("Cannot reach Service Bus: the connection was closed");
        lifetime.abort(cause);
        if (namespace !== undefined) destroyClient(client, cause);
      };
      signal.addEventListener("abort", destroy);
      try {
        const livenessProbe = namespace && installLivenessProbe(client);
        await connect(client, lifetime.signal, onLost);
        if (namespace !== undefined) await checkLogin(client, namespace, context);
        if (livenessProbe) void watchForSilence(livenessProbe, lifetime.signal, onLost);
      } catch (error) {
        destroy();
        throw refusalTracker.error("connect to Service Bus", error);
      }
      refusalTracker.recordSuccess();
      const suspect = (cause: Error): void => void (hasLocks() || onLost(cause));
      return { client, ended: lifetime.signal, reportTimeout: suspect, destroy };
    },
    destroy: (connection) => connection.destroy(),
    emit(event) {
      const wasLossSuppressed = isLossSuppressed;
      // Service Bus routinely closes an idle publisher's connection, so neither that loss nor the
      // reconnect is reported. If the reconnect fails (`dialFailed`), `disconnected` is emitted
      // then. Any other failed dial is not reported.
      isLossSuppressed = event.code === "lost" &&
        Object(event.error).condition === FORCED_CLOSE_CONDITION &&
        !hasSubscriptions();
      if (event.code === "up") {
        if (!wasLossSuppressed) context.emit({ type: "connected" });
      } else if (event.code === "lost" ? !isLossSuppressed : wasLossSuppressed) {
        context.emit({ type: "disconnected", error: event.error });
      }
    },
  });
}

/**
 * Pings a silent connection, and calls `onLost` if it stays silent. The SDK's own idle timeout
 * would take two minutes to notice.
 */
async function watchForSilence(
  { received, ping }: LivenessProbe,
  connectionEnded: AbortSignal,
  onLost: (cause: Error) => void,
): Promise<void> {
  const maxSilenceMs = PING_AFTER_MS + ANSWER_TIMEOUT_MS;
  const pingWhenSilent = async (): Promise<void> => {
    while (await untilSilent(systemClock, PING_AFTER_MS, received, connectionEnded)) ping();
  };
  pingWhenSilent().catch(onLost);
  if (await untilSilent(systemClock, maxSilenceMs, received, connectionEnded)) {
    onLost(new Error(`Service Bus sent no data for ${maxSilenceMs} ms`));
  }
}

/**
 * Creates the controller for the lifetime of a connection or a link, which also aborts when
 * `parent` does. Every pending call listens to its signal, so Node's listener limit is lifted.
 */
export function childAbortController(parent?: AbortSignal): AbortController {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  const abort = (): void => controller.abort(parent?.reason);
  parent?.addEventListener("abort", abort);
  controller.signal.addEventListener("abort", () => parent?.removeEventListener("abort", abort));
  if (parent?.aborted) abort();
  return controller;
}

async function loadClientFactory(
  options: ResolvedOptions,
  { clock }: TransportContext,
): Promise<(connectionEnded: AbortSignal) => SdkClient> {
  if ("client" in options) return () => options.client as SdkClient;
  const sdk = await importClient(
    "@azure/service-bus",
    // @ts-ignore: the client is optional, so its types may be missing
    () => import("@azure/service-bus").catch(rethrow),
    "7.10",
  );
  const { namespace: { host, emulator, login }, clientOptions = {} } = options;
  // The SDK requires a key in the connection string. `setTokenProvider` below replaces this placeholder.
  const connectionString = `Endpoint=sb://${host};SharedAccessKeyName=none;SharedAccessKey=none;` +
    `UseDevelopmentEmulator=${emulator}`;
  return (connectionEnded) => {
    // If the SDK retried an unconfirmed send, it could duplicate the message without reporting it.
    const defaults = { maxRetries: 0, timeoutInMs: ANSWER_TIMEOUT_MS };
    const retryOptions = { ...defaults, ...clientOptions.retryOptions };
    const client = new sdk.ServiceBusClient(connectionString, {
      ...clientOptions as object,
      retryOptions,
    }) as unknown as SdkClient;
    setTokenProvider(client, tokenProvider(login, clock, connectionEnded));
    setManagementRequestDefaults(client, connectionEnded, retryOptions.timeoutInMs);
    return client;
  };
}

/**
 * Detects a bad login while connecting. Every login must produce a token. The service is asked to
 * validate it only for a shared access key, because the scope of other logins is not known here.
 */
async function checkLogin(
  client: SdkClient,
  { entityPath, login }: Namespace,
  { clock }: TransportContext,
): Promise<void> {
  const { endpoint, tokens } = namespaceOfClient(client);
  const audience = endpoint + entityPath;
  const token = await authorizationHeader(tokens, audience);
  if (!("key" in login)) return;
  let loginError: unknown;
  const validation = presentSignature(client, audience, token).catch((error) => loginError = error);
  await sleep(clock, LOGIN_CHECK_TIMEOUT_MS, validation);
  if (loginError !== undefined && classifyError(loginError) !== "notFound") {
    throw connectionError(`log in to ${audience}`, loginError);
  }
}
