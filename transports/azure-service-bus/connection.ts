/**
 * The dial, the probe and the end of a Service Bus connection, on the kit's supervised connection.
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
import { connectionError, kindOf, RefusalTracker } from "./errors.ts";
import type { Namespace, ResolvedOptions } from "./options.ts";
import {
  connect,
  destroyClient,
  limitRequests,
  namespaceOfClient,
  presentSignature,
  type Pulse,
  pulseOf,
  useTokens,
} from "./internals.ts";
import { authorization, tokenProvider } from "./connecting/tokens.ts";

/** Longest wait for an answer of the service, in milliseconds. */
export const ANSWER_TIMEOUT_MS = 20_000;

/** Silence after which the transport asks the service for a sign of life, in milliseconds. */
const PING_AFTER_MS = 15_000;

/** Longest wait for the login probe, in milliseconds. Without an answer, the first link shows a wrong key. */
const PROBE_TIMEOUT_MS = 3_000;

/** The condition with which the service closes a connection that is idle, or whose node it upgrades. */
const FORCED = "amqp:connection:forced";

/** One AMQP connection. */
export interface Connection {
  readonly client: SdkClient;
  /** Aborted when the connection is lost or closed. */
  readonly ended: AbortSignal;
  /**
   * Reports an answer that is overdue. The transport reconnects only when that ends no lock. Otherwise it
   * waits until the connection is silent.
   */
  suspect(cause: Error): void;
  destroy(): void;
}

/** The connection that reconnects. */
export type BrokerConnection = SupervisedConnection<Connection>;

/**
 * Makes the supervised connection. It does not dial yet.
 *
 * @param hasLocks Returns true while a delivery is unsettled.
 * @param hasSubscriptions Returns true while a subscription is open.
 */
export async function brokerConnection(
  options: ResolvedOptions,
  context: TransportContext,
  hasLocks: () => boolean,
  hasSubscriptions: () => boolean,
): Promise<BrokerConnection> {
  const refusalTracker = new RefusalTracker(context.clock);
  const makeClient = await clientFactory(options, context);
  const namespace = "namespace" in options ? options.namespace : undefined;
  let isQuiet = false;
  return new SupervisedConnection<Connection>({
    clock: context.clock,
    random: () => context.random(),
    dialTimeoutMs: ANSWER_TIMEOUT_MS,
    async dial(signal, lost) {
      const ending = childAbortController();
      const client = makeClient(ending.signal);
      const destroy = (): void => {
        if (ending.signal.aborted) return;
        const cause = new ConnectionError("Cannot reach Service Bus: the connection ended");
        ending.abort(cause);
        if (namespace !== undefined) destroyClient(client, cause);
      };
      signal.addEventListener("abort", destroy);
      try {
        const pulse = namespace && pulseOf(client);
        await connect(client, ending.signal, lost);
        if (namespace !== undefined) await probeLogin(client, namespace, context);
        if (pulse) void watchPulse(pulse, ending.signal, lost);
      } catch (error) {
        destroy();
        throw refusalTracker.error("connect to Service Bus", error);
      }
      refusalTracker.recordSuccess();
      const suspect = (cause: Error): void => void (hasLocks() || lost(cause));
      return { client, ended: ending.signal, suspect, destroy };
    },
    destroy: (connection) => connection.destroy(),
    emit(event) {
      const wasQuiet = isQuiet;
      // Service Bus closes the connection of an idle publisher. That is reported only if the next dial fails.
      isQuiet = event.code === "lost" && Object(event.error).condition === FORCED &&
        !hasSubscriptions();
      if (event.code === "up") {
        if (!wasQuiet) context.emit({ type: "connected" });
      } else if (event.code === "lost" ? !isQuiet : wasQuiet) {
        context.emit({ type: "disconnected", error: event.error });
      }
    },
  });
}

/** Reports a connection that stays silent after a ping. The idle timeout of the SDK takes two minutes. */
async function watchPulse(
  { received, ping }: Pulse,
  ended: AbortSignal,
  lost: (cause: Error) => void,
): Promise<void> {
  const limitMs = PING_AFTER_MS + ANSWER_TIMEOUT_MS;
  const pingWhenSilent = async (): Promise<void> => {
    while (await untilSilent(systemClock, PING_AFTER_MS, received, ended)) ping();
  };
  pingWhenSilent().catch(lost);
  if (await untilSilent(systemClock, limitMs, received, ended)) {
    lost(new Error(`the service was silent for ${limitMs} ms`));
  }
}

/**
 * Makes a controller that ends a connection or a link. Every open call listens to its signal.
 *
 * @param parent Aborts it too.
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

async function clientFactory(
  options: ResolvedOptions,
  { clock }: TransportContext,
): Promise<(ended: AbortSignal) => SdkClient> {
  if ("client" in options) return () => options.client as SdkClient;
  const sdk = await importClient(
    "@azure/service-bus",
    () => import("@azure/service-bus").catch(rethrow),
    "7",
  );
  const { namespace: { host, emulator, login }, clientOptions = {} } = options;
  // The SDK demands a key here. The token provider below replaces it.
  const address = `Endpoint=sb://${host};SharedAccessKeyName=none;SharedAccessKey=none;` +
    `UseDevelopmentEmulator=${emulator}`;
  return (ended) => {
    // A retry by the SDK would send an unconfirmed message twice, without a report.
    const defaults = { maxRetries: 0, timeoutInMs: ANSWER_TIMEOUT_MS };
    const retryOptions = { ...defaults, ...clientOptions.retryOptions };
    const client = new sdk.ServiceBusClient(address, {
      ...clientOptions as object,
      retryOptions,
    }) as unknown as SdkClient;
    useTokens(client, tokenProvider(login, clock, ended));
    limitRequests(client, ended, retryOptions.timeoutInMs);
    return client;
  };
}

/** Gets a token, and presents it if it is from a key. The entities of other logins are not known here. */
async function probeLogin(
  client: SdkClient,
  { entityPath, login }: Namespace,
  { clock }: TransportContext,
): Promise<void> {
  const { endpoint, tokens } = namespaceOfClient(client);
  const audience = endpoint + entityPath;
  const token = await authorization(tokens, audience);
  if (!("key" in login)) return;
  let refusal: unknown;
  const answered = presentSignature(client, audience, token).catch((error) => refusal = error);
  await sleep(clock, PROBE_TIMEOUT_MS, answered);
  if (refusal !== undefined && kindOf(refusal) !== "notFound") {
    throw connectionError(`log in to ${audience}`, refusal);
  }
}
