/**
 * The store of a companion that reaches Redis through a client.
 *
 * @module
 */

import { type ClientKind, isPlainClient, type StoreWarning } from "@bq/core/companion";
import { type Finding, Once } from "@bq/core/transport";
import { checkServer } from "../connecting/server_checks.ts";
import type { RedisReply, ScriptCall } from "../client.ts";
import type { ResolvedOptions } from "../options.ts";
import { Session } from "./session.ts";
import { ScriptStore } from "./store.ts";

/** The clients of the libraries. A cluster also has one place, because all keys of a companion have one hash tag. */
const CLIENTS: ClientKind = {
  methods: ["callBuffer", "sendCommand", "send"],
  signs: [
    ...["silentEmit", "refreshSlotsCache"], // ioredis and iovalkey
    ...["_executeMulti", "idleClients", "getSlotMaster"], // node-redis
    "execStatusReply", // @db/redis
    "bufferedAmount", // Bun
  ],
};

/** Keeps a companion on a connection, which it opens at its first call. */
export class RedisCompanionStore extends ScriptStore {
  readonly #options: ResolvedOptions;
  readonly #warns: boolean;
  readonly #listeners: Set<(warning: StoreWarning) => void> = new Set();
  readonly #warned: Once = new Once();
  #session: Session | undefined;

  /** @param warns False where a transport has the same server and settings, and so the same warnings. */
  constructor(options: ResolvedOptions, keyPrefix: string, warns: boolean) {
    super(keyPrefix);
    this.#options = options;
    this.#warns = warns;
  }

  get place(): object | undefined {
    const { client } = this.#options;
    return client === undefined || isPlainClient(client, CLIENTS) ? this : undefined;
  }

  onWarning(listener: (warning: StoreWarning) => void): () => void {
    if (this.#warns) this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  async diagnose(signal: AbortSignal): Promise<readonly Finding[]> {
    if (!this.#warns) return [];
    return await checkServer(
      async (section) => [await this.#opened().info(section, signal)],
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
    stores: boolean = false,
  ): Promise<RedisReply> {
    return this.#opened().run(call, signal, stores);
  }

  #opened(): Session {
    return this.#session ??= new Session(this.#options, this.keys.timers, (event) => {
      if (event.type !== "warning") return;
      // While the server is down, each attempt to connect finds the same settings.
      if (event.code === "setting" && !this.#warned.first(event.message)) return;
      const warning = { code: event.code, message: `the companion (Redis): ${event.message}` };
      for (const listener of this.#listeners) listener(warning);
    });
  }
}
