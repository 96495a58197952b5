/**
 * The companion store that reaches Redis over TCP, through a Redis client. `store.ts` has the
 * operations, and this file adds the connection, warnings and server checks.
 *
 * @module
 */

import {
  type ClientKind,
  isPlainClient,
  type SendingSwap,
  type StoreSender,
  type StoreWarning,
} from "@bq/core/companion";
import { ConnectionError, type Finding, Once, systemClock } from "@bq/core/transport";
import { checkServer } from "../connecting/server_checks.ts";
import type { RedisReply, ScriptCall } from "../client.ts";
import type { ResolvedOptions } from "../options.ts";
import { errorKindOf, isServerReply } from "../errors.ts";
import { type OwnQueues, pushesOf } from "./own_queues.ts";
import { Session } from "./session.ts";
import { type CallKind, DELETED, ScriptStore } from "./store.ts";

/**
 * Recognizes a _plain_ client: one that comes straight from a supported library, with no wrapper.
 * `signs` are members that a library defines but a wrapper would not need. A cluster client counts
 * as plain too, because a companion's keys share one hash tag and so are on one server.
 */
const PLAIN_CLIENTS: ClientKind = {
  methods: ["callBuffer", "sendCommand", "send"],
  signs: [
    ...["silentEmit", "refreshSlotsCache"], // ioredis and iovalkey
    ...["_executeMulti", "idleClients", "getSlotMaster"], // node-redis
    "execStatusReply", // @db/redis
    "bufferedAmount", // Bun
  ],
};

/** Opens its connection on the first call, and again on the first call after `close`. */
export class RedisCompanionStore extends ScriptStore {
  readonly "~sender": StoreSender | undefined;
  readonly #options: ResolvedOptions;
  readonly #reportsWarnings: boolean;
  readonly #warningListeners: Set<(warning: StoreWarning) => void> = new Set();
  readonly #settingWarnings: Once = new Once();
  #session: Session | undefined;
  #lastReconnectAtMs: number | undefined;
  #hasSent = false;
  #refusesQueues = false;

  /**
   * @param reportsWarnings False if a transport already warns about this server and settings.
   * @param ownQueues That transport's queues, if one script can reach them and the companion's keys.
   */
  constructor(
    options: ResolvedOptions,
    keyPrefix: string,
    reportsWarnings: boolean,
    ownQueues?: OwnQueues,
  ) {
    super(keyPrefix, options.minReplicas);
    this.#options = options;
    this.#reportsWarnings = reportsWarnings;
    this["~sender"] = ownQueues && {
      countInterruptions: () => this.#session?.interruptions ?? 0,
      lastReconnectAtMs: () => this.#lastReconnectAtMs,
      accepts: (transport, message) =>
        !this.#refusesQueues && ownQueues.accepts(transport, message),
      swapAndSend: (...args) => this.#swapAndSend(ownQueues, ...args),
    };
  }

  async #swapAndSend(
    ownQueues: OwnQueues,
    swaps: readonly SendingSwap[],
    signal: AbortSignal,
    evenIfFull: boolean,
  ): Promise<readonly boolean[] | undefined> {
    const withDeletions = swaps.map((swap) => {
      const { expected, timers, messages } = swap;
      if (messages.every(({ replaces }) => replaces === undefined)) return swap;
      const deletions = messages.flatMap(({ replaces }) =>
        replaces ? { ...replaces, dueAtMs: 0, data: DELETED } : []
      );
      return { expected, timers: [...timers, ...deletions] };
    });
    this.#hasSent = true;
    try {
      return await this.swapAndPush(withDeletions, pushesOf(swaps, ownQueues), signal, evenIfFull);
    } catch (error) {
      if (!isLastingRefusal(error)) throw error;
      this.#refusesQueues = true;
      return undefined;
    }
  }

  /**
   * Identifies the server, so that requests from different callers can be batched. Undefined for a
   * wrapped client, which may send each caller's commands to a different server.
   */
  get place(): object | undefined {
    const { client } = this.#options;
    return client === undefined || isPlainClient(client, PLAIN_CLIENTS) ? this : undefined;
  }

  onWarning(listener: (warning: StoreWarning) => void): () => void {
    this.#warningListeners.add(listener);
    return () => void this.#warningListeners.delete(listener);
  }

  async diagnose(signal: AbortSignal): Promise<readonly Finding[]> {
    if (!this.#reportsWarnings) return [];
    return await checkServer(
      async (section) => [await this.#ensureSession().info(section, signal)],
      "timers",
    );
  }

  async close(): Promise<void> {
    const session = this.#session;
    this.#session = undefined;
    await session?.close();
  }

  /** Without `minReplicas`, the store's own client waits briefly if the server has a replica. */
  protected override mayWaitForReplicas(): boolean {
    if (this.#options.minReplicas !== undefined) return super.mayWaitForReplicas();
    return this.#session?.skipsDefaultWait !== true;
  }

  protected run(
    call: ScriptCall,
    signal: AbortSignal,
    kind: CallKind = "ordinary",
  ): Promise<RedisReply> {
    return this.#ensureSession().run(call, signal, kind);
  }

  #ensureSession(): Session {
    return this.#session ??= new Session(this.#options, this.keys.timers, (event) => {
      // The session does not report its first connect, so this event is always a reconnect.
      if (event.type === "connected") this.#lastReconnectAtMs = systemClock.now();
      if (event.type !== "warning") return;
      // A transport that never publishes cannot notice that the server refuses `WAIT`.
      const isAboutOwnSends = this.#hasSent && event.code === "promiseLimited";
      if (!this.#reportsWarnings && !isAboutOwnSends) return;
      // While the server is down, every attempt to connect repeats the same setting warnings.
      if (event.code === "setting" && !this.#settingWarnings.first(event.message)) return;
      const warning = { ...event, message: `the companion (Redis): ${event.message}` };
      for (const listener of this.#warningListeners) listener(warning);
    });
  }
}

/** Returns true if the server has run nothing of a script, as for an ACL, a wrong type or a slot. */
function isLastingRefusal(error: unknown): boolean {
  if (!(error instanceof ConnectionError) || !isServerReply(error.cause)) return false;
  return ["refused", "fatal"].includes(errorKindOf(error.cause));
}
