/**
 * Creates the transport's _own_ clients, which it uses unless the user passes in a client. They
 * are built on ioredis, and connect to a single server, a Sentinel-managed master, or a cluster.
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
// @ts-ignore: the client is optional, so its types may be missing
import type { RedisOptions as IoredisOptions } from "ioredis";
import { isIP } from "node:net";
import type { ClientWatcher, OwnClient, OwnClientFactory } from "../client.ts";
import { createMemoryReleasingCall } from "../internals.ts";
import type { ResolvedOptions } from "../options.ts";
import { ClusterClient, type ClusterSetup } from "./cluster.ts";
import { DefaultWaitSetup } from "./default_wait.ts";
import { BLOCKING_CONNECTION_OPTIONS, type ServerOptions } from "./ioredis.ts";
import { renewLogins } from "./renewal.ts";
import { Sentinels } from "./sentinels.ts";
import { type Address, formatAddress, ServerClient } from "./server.ts";

/** The transport options that affect its clients. */
export type OwnSetup = Pick<
  ResolvedOptions,
  "server" | "cluster" | "clientOptions" | "credentials" | "credentialsRefreshMs" | "minReplicas"
>;

/** Adds `protocol`, because a user may type-check this file against ioredis 5, which omits it. */
type RedisOptions = IoredisOptions & { protocol?: 2 | 3 | undefined };
type Context = Pick<TransportContext, "clock" | "emit">;
// @ts-ignore: the client is optional, so its types may be missing
type IoredisModule = Pick<typeof import("ioredis"), "Command" | "Redis">;

const CONNECT_TIMEOUT_MS = 10_000;
/** The default of `sentinelMaxConnections` in ioredis. */
const DEFAULT_MAX_SENTINELS = 10;

const DEFAULT_OPTIONS: RedisOptions = {
  connectTimeout: CONNECT_TIMEOUT_MS,
  disconnectTimeout: BLOCKING_CONNECTION_OPTIONS.disconnectTimeout,
  sentinelCommandTimeout: BLOCKING_CONNECTION_OPTIONS.sentinelCommandTimeout,
  maxRetriesPerRequest: 0,
  enableOfflineQueue: false,
  autoResendUnfulfilledCommands: false,
  // Send neither `CLIENT SETINFO` nor `HELLO`. If the server refuses the connection in reply to
  // them, for instance with "max number of clients reached", ioredis loses that error.
  disableClientInfo: true,
  protocol: 2,
};

/** Options that the user cannot override. The transport decides when to connect and reconnect. */
const FIXED_OPTIONS: RedisOptions = {
  retryStrategy: (): null => null,
  sentinelRetryStrategy: (): null => null,
  lazyConnect: true,
};

/**
 * Loads ioredis and returns a factory for the transport's own clients. These clients do not
 * reconnect, do not resend commands, and reject commands while disconnected.
 */
export async function ownClients(setup: OwnSetup, context: Context): Promise<OwnClientFactory> {
  return new Clients(
    // @ts-ignore: the client is optional, so its types may be missing
    await importClient("ioredis", () => import("ioredis").catch(rethrow), "6"),
    setup,
    context,
  );
}

/** Merges the ioredis options for one server. The URL overrides `clientOptions`, except `tls`. */
export function serverOptions(
  { server, clientOptions }: Pick<OwnSetup, "server" | "clientOptions">,
): RedisOptions {
  return {
    ...DEFAULT_OPTIONS,
    ...clientOptions,
    ...server,
    ...omitUndefined({ tls: clientOptions.tls }),
    // By default, ioredis ignores `tls` for a master that it finds through Sentinels.
    enableTLSForSentinelMode: server["enableTLSForSentinelMode"] ??
      clientOptions.enableTLSForSentinelMode ?? true,
  } as never;
}

/** Fills in the default host and port. All other options are kept in the result. */
function addressOf(options: object, defaultPort = 6379): Address {
  const { host, port } = options as Partial<Address>;
  return { ...options, host: host || "localhost", port: Number(port || defaultPort) };
}

class Clients implements OwnClientFactory {
  readonly #ioredis: IoredisModule;
  readonly #setup: OwnSetup;
  readonly #context: Context;
  readonly #closing: AbortController = new AbortController();
  /** Every connection that has not closed yet, including those to Sentinels and cluster nodes. */
  readonly #connections: Set<ServerClient> = new Set();
  readonly #knownNodes: ClusterSetup["known"] = { members: [] };
  readonly #defaultWaitSetup: DefaultWaitSetup;
  readonly #options: RedisOptions;
  readonly #sentinels: Sentinels | undefined;

  constructor(ioredis: IoredisModule, setup: OwnSetup, context: Context) {
    this.#ioredis = ioredis;
    this.#setup = setup;
    this.#context = context;
    this.#defaultWaitSetup = new DefaultWaitSetup(context);
    this.#options = serverOptions(setup);
    this.#sentinels = this.#createSentinels(this.#options);
    const { credentials, credentialsRefreshMs: intervalMs } = setup;
    if (typeof credentials === "function" && intervalMs !== null) {
      const closed = this.#closing.signal;
      void renewLogins({ credentials, intervalMs, servers: this.#connections, context, closed });
    }
  }

  async make(signal: AbortSignal, watcher?: ClientWatcher): Promise<OwnClient> {
    // Only the main connection has a watcher. The others run blocking commands, which must not be
    // cut short by a command timeout.
    const timeoutOverride = watcher === undefined ? { commandTimeout: undefined } : {};
    const { cluster } = this.#setup;
    if (cluster !== undefined) return this.#createClusterClient(cluster, timeoutOverride, watcher);
    const options = { ...this.#options, ...timeoutOverride };
    if (this.#sentinels === undefined) return await this.#logIn(options, signal);
    let master: ServerClient | undefined = undefined;
    // Called when a failover is replacing the master. The failover may erase writes in flight, so
    // `expectFailover` makes them wait for a replica. `watcher.onDemotion` then stops new writes.
    const leaveMaster = watcher && ((cause: Error): void => {
      master?.expectFailover();
      watcher.onDemotion(cause);
    });
    const { host, port } = await this.#sentinels.master(signal, leaveMaster);
    master = await this.#logIn({ ...options, sentinels: undefined, host, port }, signal);
    return master;
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the connection is closed"));
    await Promise.all([...this.#connections].map((server) => server.close()));
  }

  #createClusterClient(
    urls: readonly ServerOptions[],
    timeoutOverride: object,
    watcher: ClientWatcher | undefined,
  ): ClusterClient {
    const clientOptions = this.#setup.clientOptions as RedisOptions;
    // All nodes share one TLS setting and one key prefix, so drop those from each seed's URL.
    const seeds = urls.map(({ tls: _, keyPrefix: __, ...url }) => addressOf(url));
    // Discovered nodes have no URL, so the first URL supplies the default login and TLS setting.
    const { username, password, tls } = urls[0]!;
    const sharedOptions = {
      ...DEFAULT_OPTIONS,
      ...omitUndefined({ username, password }),
      ...clientOptions,
      ...omitUndefined({ tls: clientOptions.tls ?? tls }),
    };
    const servername = seeds.find(({ host }) => isIP(host) === 0)?.host;
    const dial = async (address: Address, signal: AbortSignal): Promise<ServerClient> => {
      const seed = seeds.find((candidate) => formatAddress(candidate) === formatAddress(address));
      const options = { ...sharedOptions, ...seed ?? address, ...timeoutOverride, db: 0 };
      try {
        return await this.#logIn(options, signal);
      } catch (error) {
        // A cluster may announce its nodes by IP address, while their certificate covers only the
        // host name in the URL. In that case, retry and verify against that name.
        const isIpCertError = isIP(address.host) !== 0 &&
          tlsFailure(asError(error)) === "certificate";
        const tlsOptions = typeof options.tls === "string" ? undefined : options.tls;
        if (!isIpCertError || servername === undefined || !tlsOptions || tlsOptions.servername) {
          throw error;
        }
        return await this.#logIn({ ...options, tls: { ...tlsOptions, servername } }, signal);
      }
    };
    const { clock } = this.#context;
    return new ClusterClient({
      seeds,
      known: this.#knownNodes,
      keyPrefix: sharedOptions.keyPrefix ?? "",
      clock,
      watcher,
      dial: async (address, signal) => (await dial(address, signal)).closeWhenSilent(),
    });
  }

  /**
   * Returns undefined if no Sentinels are configured, and in two cases that are left to ioredis:
   * the options ask for a replica, or `name` is missing, which ioredis reports.
   */
  #createSentinels(options: RedisOptions): Sentinels | undefined {
    const { sentinels, name, natMap } = options;
    if (!sentinels?.length || !name || options.role === "slave") return undefined;
    const sharedOptions = omitUndefined({
      ...DEFAULT_OPTIONS,
      username: options.sentinelUsername,
      password: options.sentinelPassword,
      tls: options.sentinelTLS,
      family: options.family,
      protocol: options.protocol,
      connectTimeout: options.connectTimeout,
      commandTimeout: options.sentinelCommandTimeout,
      enableReadyCheck: false,
    });
    const { failoverDetector = true, sentinelMaxConnections = DEFAULT_MAX_SENTINELS } = options;
    return new Sentinels({
      seeds: sentinels.map((sentinel: object) => addressOf(sentinel, 26379)),
      name,
      discoversOthers: options.updateSentinels !== false,
      maxFollowed: failoverDetector ? sentinelMaxConnections : 0,
      context: this.#context,
      closed: this.#closing.signal,
      translate(address) {
        const key = formatAddress(address);
        return (typeof natMap === "function" ? natMap(key) : natMap?.[key]) ?? address;
      },
      dial: (address, signal) => this.#connect({ ...sharedOptions, ...address }, undefined, signal),
    });
  }

  /** Opens a connection, with the login from the `credentials` option if that is set. */
  async #logIn(options: object, signal: AbortSignal): Promise<ServerClient> {
    const { credentials } = this.#setup;
    const login = credentials && await askCredentials(credentials, signal);
    const loginOptions = omitUndefined({ username: login?.username, password: login?.password });
    return await this.#connect({ ...options, ...loginOptions }, login && { ...login }, signal);
  }

  /** @param login The login from `credentials` that is in `options`. It is kept for renewal. */
  async #connect(
    options: object,
    login: Credentials | undefined,
    signal: AbortSignal,
  ): Promise<ServerClient> {
    signal.throwIfAborted();
    this.#closing.signal.throwIfAborted();
    const { Command, Redis } = this.#ioredis;
    const redis = new Redis({ ...withServerName(options), ...FIXED_OPTIONS } as never);
    // Without a listener, ioredis prints every error.
    redis.on("error", () => {});
    const call = createMemoryReleasingCall(redis as never, Command as never);
    const { minReplicas, cluster } = this.#setup;
    const server = new ServerClient({
      redis,
      call,
      clock: this.#context.clock,
      minReplicas,
      defaultWaitSetup: this.#defaultWaitSetup,
      isClusterNode: cluster !== undefined,
      login,
    });
    this.#connections.add(server);
    void server.untilEnded().then(() => this.#connections.delete(server));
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

/** Sets the TLS server name (SNI). Node omits it by default, but shared proxies route by it. */
function withServerName(options: RedisOptions): object {
  const { tls, path, sentinels } = options;
  const { host } = addressOf(options);
  if (!tls || path || sentinels?.length || isIP(host) !== 0) return options;
  const tlsOptions: {
    servername?: string | undefined;
    host?: string | undefined;
    profile?: string;
  } = typeof tls === "string" ? { profile: tls } : { ...tls };
  // ioredis connects to `tls.host` instead of `host` if it is set.
  if (tlsOptions.host !== undefined) return options;
  return { ...options, tls: { ...tlsOptions, servername: tlsOptions.servername ?? host } };
}

function omitUndefined(options: object): object {
  return Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined));
}
