/**
 * Makes the transport's own clients on ioredis: for one server, for the master that Sentinels name, or for a cluster.
 *
 * @module
 */

import {
  asError,
  askCredentials,
  type Credentials,
  importClient,
  rethrow,
  tlsFailure,
  type TransportContext,
} from "@bq/core/transport";
import type { RedisOptions as IoredisOptions } from "ioredis";
import { isIP } from "node:net";
import type { ClientWatcher, OwnClient, OwnClients } from "../client.ts";
import { releasingCall } from "../internals.ts";
import type { ResolvedOptions } from "../options.ts";
import { ClusterClient, type ClusterSetup } from "./cluster.ts";
import { BLOCKING, type ServerOptions } from "./ioredis.ts";
import { renewLogins } from "./renewal.ts";
import { Sentinels } from "./sentinels.ts";
import { type Address, addressText, ServerClient } from "./server.ts";

/** The options that concern the clients. */
export type OwnSetup = Pick<
  ResolvedOptions,
  "server" | "cluster" | "clientOptions" | "credentials" | "credentialsRefreshMs" | "minReplicas"
>;

/** The types of ioredis 5 lack `protocol`, and a project's type check may read this file. */
type RedisOptions = IoredisOptions & { protocol?: 2 | 3 | undefined };
type Context = Pick<TransportContext, "clock" | "emit">;
type Ioredis = Pick<typeof import("ioredis"), "Command" | "Redis">;

/** Timeout of a connect, in milliseconds. */
const CONNECT_TIMEOUT_MS = 10_000;
/** The default of `sentinelMaxConnections` in ioredis. */
const MAX_SENTINELS = 10;

const DEFAULTS: RedisOptions = {
  connectTimeout: CONNECT_TIMEOUT_MS,
  disconnectTimeout: BLOCKING.disconnectTimeout,
  sentinelCommandTimeout: BLOCKING.sentinelCommandTimeout,
  maxRetriesPerRequest: 0,
  enableOfflineQueue: false,
  autoResendUnfulfilledCommands: false,
  // ioredis loses a refusal that answers CLIENT SETINFO or HELLO, such as "max number of clients reached".
  disableClientInfo: true,
  protocol: 2,
};

/** The options that the user cannot change. */
const FIXED: RedisOptions = {
  retryStrategy: (): null => null,
  sentinelRetryStrategy: (): null => null,
  lazyConnect: true,
};

/**
 * Loads ioredis and returns the source of the transport's own clients. They do not reconnect, do not
 * resend a command, and reject commands while they are disconnected.
 */
export async function ownClients(setup: OwnSetup, context: Context): Promise<OwnClients> {
  return new Clients(
    await importClient("ioredis", () => import("ioredis").catch(rethrow), "6"),
    setup,
    context,
  );
}

/** Returns the options of ioredis for the server of the URL. The URL wins, except for the options of TLS. */
export function serverOptions(
  { server, clientOptions }: Pick<OwnSetup, "server" | "clientOptions">,
): RedisOptions {
  return {
    ...DEFAULTS,
    ...clientOptions,
    ...server,
    ...defined({ tls: clientOptions.tls }),
  } as never;
}

/** Returns the address in options of ioredis, with its defaults. */
export function addressOf(options: object, defaultPort = 6379): Address {
  const { host, port } = options as Partial<Address>;
  return { ...options, host: host || "localhost", port: Number(port || defaultPort) };
}

class Clients implements OwnClients {
  readonly #ioredis: Ioredis;
  readonly #setup: OwnSetup;
  readonly #context: Context;
  readonly #closing: AbortController = new AbortController();
  readonly #servers: Set<ServerClient> = new Set();
  readonly #known: ClusterSetup["known"] = { members: [] };
  readonly #options: RedisOptions;
  readonly #sentinels: Sentinels | undefined;

  constructor(ioredis: Ioredis, setup: OwnSetup, context: Context) {
    this.#ioredis = ioredis;
    this.#setup = setup;
    this.#context = context;
    this.#options = serverOptions(setup);
    this.#sentinels = this.#sentinelsOf(this.#options);
    const { credentials, credentialsRefreshMs: intervalMs } = setup;
    if (typeof credentials === "function" && intervalMs !== null) {
      const closed = this.#closing.signal;
      void renewLogins({ credentials, intervalMs, servers: this.#servers, context, closed });
    }
  }

  async make(signal: AbortSignal, watcher?: ClientWatcher): Promise<OwnClient> {
    const timeout = watcher === undefined ? { commandTimeout: undefined } : {};
    const { cluster } = this.#setup;
    if (cluster !== undefined) return this.#cluster(cluster, timeout, watcher);
    const options = { ...this.#options, ...timeout };
    if (this.#sentinels === undefined) return await this.#logIn(options, signal);
    let master: ServerClient | undefined = undefined;
    const leave = watcher && ((cause: Error): void => {
      master?.distrust();
      watcher.leave(cause);
    });
    const { host, port } = await this.#sentinels.master(signal, leave);
    const tls = options.enableTLSForSentinelMode ? options.tls : undefined;
    master = await this.#logIn({ ...options, sentinels: undefined, host, port, tls }, signal);
    return master;
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the connection is closed"));
    await Promise.all([...this.#servers].map((server) => server.close()));
  }

  #cluster(
    urls: readonly ServerOptions[],
    timeout: object,
    watcher: ClientWatcher | undefined,
  ): ClusterClient {
    const clientOptions = this.#setup.clientOptions as RedisOptions;
    const seeds = urls.map(({ tls: _, keyPrefix: __, ...url }) => addressOf(url));
    // The nodes that the cluster names have no URL.
    const { username, password, tls } = urls[0]!;
    const shared = {
      ...DEFAULTS,
      ...defined({ username, password }),
      ...clientOptions,
      ...defined({ tls: clientOptions.tls ?? tls }),
    };
    const servername = seeds.find(({ host }) => isIP(host) === 0)?.host;
    const dial = async (address: Address, signal: AbortSignal): Promise<ServerClient> => {
      const seed = seeds.find((one) => addressText(one) === addressText(address));
      const options = { ...shared, ...seed ?? address, ...timeout, db: 0 };
      try {
        return await this.#logIn(options, signal);
      } catch (error) {
        // A cluster may name its nodes by address, while their certificate has only the name in the URL.
        const byAddress = isIP(address.host) !== 0 && tlsFailure(asError(error)) === "certificate";
        const given = typeof options.tls === "string" ? undefined : options.tls;
        if (!byAddress || servername === undefined || !given || given.servername) throw error;
        return await this.#logIn({ ...options, tls: { ...given, servername } }, signal);
      }
    };
    const { clock } = this.#context;
    return new ClusterClient({
      seeds,
      known: this.#known,
      keyPrefix: shared.keyPrefix ?? "",
      clock,
      watcher,
      dial: async (address, signal) => (await dial(address, signal)).endWhenSilent(),
    });
  }

  /** Returns nothing where ioredis does the work: it looks for a replica, or it names the missing option. */
  #sentinelsOf(options: RedisOptions): Sentinels | undefined {
    const { sentinels, name, natMap } = options;
    if (!sentinels?.length || !name || options.role === "slave") return undefined;
    if (options.tls && !options.enableTLSForSentinelMode) {
      const message = "the connection to the master has no TLS: with Sentinels it also needs " +
        "'clientOptions.enableTLSForSentinelMode'";
      this.#context.emit({ type: "warning", code: "setting", message });
    }
    const common = defined({
      ...DEFAULTS,
      username: options.sentinelUsername,
      password: options.sentinelPassword,
      tls: options.sentinelTLS,
      family: options.family,
      protocol: options.protocol,
      connectTimeout: options.connectTimeout,
      commandTimeout: options.sentinelCommandTimeout,
      enableReadyCheck: false,
    });
    const { failoverDetector = true, sentinelMaxConnections = MAX_SENTINELS } = options;
    return new Sentinels({
      seeds: sentinels.map((sentinel) => addressOf(sentinel, 26379)),
      name,
      discovers: options.updateSentinels !== false,
      maxFollowed: failoverDetector ? sentinelMaxConnections : 0,
      context: this.#context,
      closed: this.#closing.signal,
      translate(address) {
        const key = addressText(address);
        return (typeof natMap === "function" ? natMap(key) : natMap?.[key]) ?? address;
      },
      dial: (address, signal) => this.#connect({ ...common, ...address }, undefined, signal),
    });
  }

  async #logIn(options: object, signal: AbortSignal): Promise<ServerClient> {
    const { credentials } = this.#setup;
    const login = credentials && await askCredentials(credentials, signal);
    const given = defined({ username: login?.username, password: login?.password });
    return await this.#connect({ ...options, ...given }, login && { ...login }, signal);
  }

  async #connect(
    options: object,
    login: Credentials | undefined,
    signal: AbortSignal,
  ): Promise<ServerClient> {
    signal.throwIfAborted();
    this.#closing.signal.throwIfAborted();
    const { Command, Redis } = this.#ioredis;
    const redis = new Redis({ ...withServerName(options), ...FIXED } as never);
    // Without a listener ioredis prints every error.
    redis.on("error", () => {});
    const call = releasingCall(redis as never, Command as never);
    const { minReplicas } = this.#setup;
    const server = new ServerClient({
      redis,
      call,
      clock: this.#context.clock,
      minReplicas,
      login,
    });
    this.#servers.add(server);
    void server.untilEnded().then(() => this.#servers.delete(server));
    const close = (): void => void server.close();
    signal.addEventListener("abort", close, { once: true });
    try {
      await server.connect();
      return server;
    } catch (error) {
      close();
      throw error;
    } finally {
      signal.removeEventListener("abort", close);
    }
  }
}

/** Node sends the name of the host in a TLS handshake (SNI) only when told to, and a shared front chooses by it. */
function withServerName(options: RedisOptions): object {
  const { tls, path, sentinels } = options;
  const { host } = addressOf(options);
  if (!tls || path || sentinels?.length || isIP(host) !== 0) return options;
  const given: { servername?: string | undefined; host?: string | undefined; profile?: string } =
    typeof tls === "string" ? { profile: tls } : { ...tls };
  // ioredis lets `tls.host` replace the host.
  if (given.host !== undefined) return options;
  return { ...options, tls: { ...given, servername: given.servername ?? host } };
}

function defined(options: object): object {
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));
}
