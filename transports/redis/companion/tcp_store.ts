/**
 * The companion store that reaches Redis over TCP, through a Redis client. `store.ts` has the
 * operations, and this file adds the connection, warnings and server checks.
 *
 * @module
 */

import { type ClientKind, isPlainClient, type StoreWarning } from "@bq/core/companion";
import { type Finding, Once } from "@bq/core/transport";
import { checkServer } from "../connecting/server_checks.ts";
import type { RedisReply, ScriptCall } from "../client.ts";
import type { ResolvedOptions } from "../options.ts";
import { Session } from "./session.ts";
import { type CallKind, ScriptStore } from "./store.ts";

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
  readonly #options: ResolvedOptions;
  readonly #reportsWarnings: boolean;
  readonly #warningListeners: Set<(warning: StoreWarning) => void> = new Set();
  readonly #settingWarnings: Once = new Once();
  #session: Session | undefined;

  /** @param reportsWarnings False if a transport already warns about this server and settings. */
  constructor(options: ResolvedOptions, keyPrefix: string, reportsWarnings: boolean) {
    super(keyPrefix, options.minReplicas);
    this.#options = options;
    this.#reportsWarnings = reportsWarnings;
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
    if (this.#reportsWarnings) this.#warningListeners.add(listener);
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

  protected run(
    call: ScriptCall,
    signal: AbortSignal,
    kind: CallKind = "ordinary",
  ): Promise<RedisReply> {
    return this.#ensureSession().run(call, signal, kind);
  }

  #ensureSession(): Session {
    return this.#session ??= new Session(this.#options, this.keys.timers, (event) => {
      if (event.type !== "warning") return;
      // While the server is down, every attempt to connect repeats the same setting warnings.
      if (event.code === "setting" && !this.#settingWarnings.first(event.message)) return;
      const warning = { ...event, message: `the companion (Redis): ${event.message}` };
      for (const listener of this.#warningListeners) listener(warning);
    });
  }
}
