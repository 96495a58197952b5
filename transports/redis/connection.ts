/**
 * The connection to Redis on the kit's supervised connection: dial, probe, commands and scripts.
 *
 * @module
 */

import {
  BabelQueueError,
  ConnectionError,
  type ConnectionStateEvent,
  firstOf,
  isBytes,
  Refusals,
  sleep,
  SupervisedConnection,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import {
  type ClientWatcher,
  type Command,
  commandOf,
  type OwnClient,
  type OwnClients,
  type RedisArgument,
  type RedisClient,
  type RedisReply,
  replyText,
  type Script,
  type ScriptCall,
} from "./client.ts";
import { callClient } from "./clients/adapt.ts";
import {
  connectionError,
  errorKindOf,
  isKeyRefused,
  isLoginRefused,
  isTooLarge,
  isUnknownScript,
  UnsentError,
} from "./errors.ts";
import { ReplyWatchdog } from "./clients/reply_watchdog.ts";

/** Timeout of one dial with its probe, in milliseconds. */
export const DIAL_TIMEOUT_MS = 5_000;
/** The same for the user's client, which has its own backoff. */
const USER_DIAL_TIMEOUT_MS = 10_000;
/** Timeout of closing the sockets, in milliseconds. */
const CLOSE_TIMEOUT_MS = 500;
/** Longest wait for the open replies of a server that the transport leaves, in milliseconds. */
const LEAVE_TIMEOUT_MS = 2_000;
/** Interval of the check that the server is still the master, in milliseconds. */
const ROLE_INTERVAL_MS = 2_500;
/** Interval of the check of a user's client that has no events, in milliseconds. */
const STATE_INTERVAL_MS = 250;
/** Time without a reply after which a publish or a companion first probes the connection, in milliseconds. */
const STALE_MS = 10_000;

/** Time for which a server that has accepted the login may refuse it, in milliseconds. */
const REFUSAL_TIMEOUT_MS = 30_000;

const CLOSED = "the connection is closed";

/** The source of clients. */
export type ClientSource =
  /** The user's client reconnects by itself: a dial waits for that, then probes. It is never closed. */
  | { readonly user: RedisClient; readonly own?: never; readonly rotates?: never }
  /** Each dial makes a client. `rotates` is true when the next dial may have other credentials. */
  | { readonly user?: never; readonly own: OwnClients; readonly rotates: boolean };

/** The connection for all commands that do not block. */
export class BrokerConnection {
  /** The optional keys of scripts that the server has refused. */
  readonly forbiddenKeys: Set<string> = new Set();
  readonly #source: ClientSource;
  readonly #context: Omit<TransportContext, "bytes">;
  readonly #watchdog: ReplyWatchdog | undefined;
  readonly #closed: AbortSignal;
  readonly #closingClients: Map<RedisClient, Promise<unknown>> = new Map();
  readonly #supervised: SupervisedConnection<RedisClient>;
  /** True from the end of the user's client until its user connects it again. No dial runs meanwhile. */
  #suspended = false;
  #checkingRole = false;
  /** True when the user's client has a state but no events, and no poll of it is running. */
  #mustPoll: boolean;
  /** Number of commands without a reply. */
  #due = 0;
  /** The client whose last replies are awaited before a reconnect. It gets no more commands. */
  #leaving: RedisClient | undefined;
  #stopListening: (() => void) | undefined;
  /** The last state that the user's client has reported. */
  #userClientUp: boolean | undefined;
  /** True when the user may not run `INFO`. The server logs each refusal, so one is enough. */
  #infoRefused = false;
  #lastError: Error | undefined;
  readonly #refusals: Refusals;
  /** True when the reconnects have been refused for too long. */
  #refusedForGood = false;
  /** True from the event `disconnected` to the event `connected`. */
  #reportedDown = false;
  #interruptions = 0;
  /** When the last answered command was sent. This is the time of day, which runs on while a machine sleeps. */
  #provenAtMs = 0;
  #probe: Promise<unknown> | undefined;

  /** @param closed Aborted when the transport closes. It ends the regular checks. */
  constructor(source: ClientSource, context: Omit<TransportContext, "bytes">, closed: AbortSignal) {
    const { clock } = context;
    const { user } = source;
    this.#source = source;
    this.#context = context;
    this.#closed = closed;
    this.#mustPoll = user?.connected !== undefined && user.onConnection === undefined;
    this.#refusals = new Refusals(clock, REFUSAL_TIMEOUT_MS);
    this.#supervised = new SupervisedConnection<RedisClient>({
      clock,
      random: () => context.random(),
      dialTimeoutMs: user ? USER_DIAL_TIMEOUT_MS : DIAL_TIMEOUT_MS,
      dial: (signal, lost) => user ? this.#awaitUserClient(user, signal) : this.dial(signal, lost),
      destroy: (client) => void (user ?? this.destroy(client)),
      // The first dial emits no event, so `open` begins to watch after it.
      emit: () => {},
    });
    if (user === undefined || user.reconnect !== undefined) {
      this.#watchdog = new ReplyWatchdog(
        clock,
        closed,
        (cause) => this.#reconnect(cause),
        () => this.#supervised.current?.bytesRead,
      );
    }
  }

  /** True when a command would be sent now. */
  get up(): boolean {
    const client = this.#supervised.current;
    return client !== undefined && client !== this.#leaving && client.connected !== false;
  }

  /** Counts the connections that the user's client has lost. It may repeat their commands by itself. */
  get interruptions(): number {
    return this.#interruptions;
  }

  /** True when `dial` can open a second connection. */
  get canBlock(): boolean {
    const { user } = this.#source;
    return user === undefined || user.duplicate !== undefined;
  }

  /** Dials for the first time. After a failure the caller closes this connection. */
  async open(signal: AbortSignal): Promise<void> {
    await firstOf(this.#supervised.open(), signal);
    this.#provenAtMs = this.#context.clock.now();
    this.#supervised.watch((event) => event && this.#changed(event));
    this.#stopListening = this.#source.user?.onConnection?.((up, error) =>
      this.#userClientChanged(up, error)
    );
    void this.#checkRoleRegularly();
  }

  /**
   * Makes a client, connects it and probes it. The caller passes it to `destroy` in the end.
   *
   * @param lost Listens for the loss of the main connection; absent for a blocking connection.
   */
  async dial(signal: AbortSignal, lost?: (cause: Error) => void): Promise<RedisClient> {
    const { user, own } = this.#source;
    const dialled: { client?: RedisClient } = {};
    const watcher = lost && this.#watcherOf(dialled, lost);
    const client = dialled.client = user ? user.duplicate!() : await own.make(signal, watcher);
    const destroy = (): void => this.destroy(client);
    signal.addEventListener("abort", destroy, { once: true });
    try {
      signal.throwIfAborted();
      client.onConnection?.((up, error) => up || lost?.(error ?? new Error(CLOSED)));
      await client.connect?.();
      if (this.#canReconnect) await this.#assertMaster(client);
      return client;
    } catch (error) {
      destroy();
      throw error;
    } finally {
      signal.removeEventListener("abort", destroy);
    }
  }

  /** Closes a client that `dial` made, and ignores its errors. `close` waits for it. */
  destroy(client: RedisClient): void {
    if (this.#closingClients.has(client)) return;
    const closing = (async () => await client.close?.())().catch(() => {});
    this.#closingClients.set(client, closing.then(() => this.#closingClients.delete(client)));
  }

  /** Calls the watcher after every change, until the returned function is called. */
  watch(watcher: () => void): () => void {
    return this.#supervised.watch(watcher);
  }

  /** Reconnects when an error shows that the server is not the master. */
  leaveIfReplica(error: Error): void {
    if (errorKindOf(error) === "redial") void this.#leave(error);
  }

  /** Resolves when the connection is up, the user's client has ended, or the signal aborts. */
  ready(signal: AbortSignal): Promise<void> {
    if (this.#mustPoll) void this.#pollUserClient();
    return this.#supervised.until(() => this.up || this.#ended, signal);
  }

  /**
   * Sends a command.
   *
   * @param script The source for an `EVALSHA`, in case the server does not know it. Contract: R9.
   * @param stores True waits for the replicas of `minReplicas`.
   * @throws {UnsentError} when the server did not get the command.
   */
  call(
    args: readonly RedisArgument[],
    key?: string,
    script?: Script,
    stores = false,
  ): Promise<RedisReply> {
    return new Promise((resolve, reject) =>
      this.#send(args, key, script, stores, { resolve, reject })
    );
  }

  /** An `EVAL` that follows answers the caller directly, so callers get their replies in the server's order. */
  #send(
    args: readonly RedisArgument[],
    key: string | undefined,
    script: Script | undefined,
    stores: boolean,
    caller: Omit<PromiseWithResolvers<RedisReply>, "promise">,
  ): void {
    if (!this.up) return caller.reject(this.unavailableError());
    const client = this.#supervised.current!;
    const reply = stores && this.#source.own !== undefined
      ? (client as OwnClient).store(args, key!, script?.source)
      : callClient(client, args, key, script?.source);
    this.#due++;
    this.#watchdog?.sent(args);
    if (this.#mustPoll) void this.#pollUserClient();
    const sentAtMs = this.#context.clock.now();
    reply.then((value) => {
      this.#provenAtMs = sentAtMs;
      this.#answered(args);
      caller.resolve(value);
    }, (error) => {
      this.#answered(args);
      if (script !== undefined && isUnknownScript(error)) {
        return this.#send(
          ["EVAL", script.source, ...args.slice(2)],
          key,
          undefined,
          stores,
          caller,
        );
      }
      // A token has expired.
      const staleLogin = this.#source.rotates && isLoginRefused(error) &&
        errorKindOf(error) !== "lost";
      // The server closes the connection of a command that is too large, so a next publish would be uncertain.
      const closes = this.#source.user === undefined && isTooLarge(error);
      const leaves = staleLogin || closes || errorKindOf(error) === "redial";
      if (leaves && client === this.#supervised.current) void this.#leave(error);
      caller.reject(staleLogin ? this.unavailableError() : error);
    });
  }

  /** The text that the client puts before every key. */
  get keyPrefix(): string {
    return this.#supervised.current?.keyPrefix ?? "";
  }

  /** Returns the servers that hold keys: the masters of a cluster, or else the one server. */
  async servers(): Promise<readonly Pick<RedisClient, "call">[]> {
    const client = this.#supervised.current;
    if (client?.cluster !== true) return [{ call: (args) => this.call(args) }];
    if (client.masters !== undefined) return await client.masters();
    throw new BabelQueueError(
      "unsupported",
      "Cannot ask each node of the cluster: the given client has no masters()",
    );
  }

  /** Runs a script. */
  run(given: ScriptCall): Promise<RedisReply> {
    const call = this.permitted(given);
    const reply = this.call(commandOf(call), call.keys[0], call.script);
    if (!call.lastKeyIsOptional) return reply;
    // The server refuses the whole call for one key, before the script starts, and does not say which key.
    return reply.catch(async (error) => {
      if (!isKeyRefused(error)) throw error;
      const second = await this.run(withoutLastKey(call));
      this.forbiddenKeys.add(call.keys.at(-1)!);
      return second;
    });
  }

  /** Returns a call without its optional key, if the user may not use that key. */
  permitted<Call extends ScriptCall>(call: Call): Call {
    const isForbidden = call.lastKeyIsOptional && this.forbiddenKeys.has(call.keys.at(-1)!);
    return isForbidden ? withoutLastKey(call) : call;
  }

  /** Sends a script call or a plain command. */
  send(command: Command): Promise<RedisReply> {
    return "script" in command ? this.run(command) : this.call(command.command, command.key);
  }

  /** Sends a publish, and resolves when the replicas of `minReplicas` have it. */
  store(command: Command): Promise<RedisReply> {
    const [args, key, script] = "script" in command
      ? [commandOf(command), command.keys[0], command.script]
      : [command.command, command.key];
    return this.afterProbe(key, () => this.call(args, key, script, true));
  }

  /**
   * Calls `send`, after a probe if the connection has long been silent. The connection of a frozen process may be
   * dead. The probe reveals that, so that the command fails as unsent, and can safely be repeated.
   */
  afterProbe(key: string | undefined, send: () => Promise<RedisReply>): Promise<RedisReply> {
    if (this.#probe === undefined && this.#context.clock.now() - this.#provenAtMs > STALE_MS) {
      this.#probe = this.call(["ECHO", "role"], key).catch(() => {});
      void this.#probe.then(() => this.#probe = undefined);
    }
    return this.#probe?.then(send) ?? send();
  }

  /** Returns the reason why no command can be sent. */
  unavailableError(): ConnectionError {
    const cause = this.#lastError ?? new Error("no connection");
    if (this.#ended) {
      return new UnsentError(
        "Cannot reach Redis: the given client is closed for good; give a client that reconnects",
        { fatal: true, cause },
      );
    }
    const { message, fatal } = connectionError("reach Redis", cause);
    // A server that restarts may get its users later, and a function may give another password.
    const passes = isLoginRefused(cause) && (this.#source.rotates || !this.#refusedForGood);
    return new UnsentError(message, { fatal: fatal && !passes, cause });
  }

  /** Closes the clients that `dial` made, and stops listening to the user's client. */
  async close(): Promise<void> {
    this.#stopListening?.();
    this.#supervised.close();
    const { own } = this.#source;
    if (own === undefined && this.#closingClients.size === 0) return;
    const closing = Promise.all([...this.#closingClients.values(), own?.close()]);
    await sleep(this.#context.clock, CLOSE_TIMEOUT_MS, closing);
  }

  get #ended(): boolean {
    return this.#source.user?.ended === true;
  }

  get #canReconnect(): boolean {
    const { user } = this.#source;
    return user === undefined || (user.reconnect ?? user.redial) !== undefined;
  }

  #answered(args: readonly RedisArgument[]): void {
    this.#watchdog?.answered(args);
    if (--this.#due === 0 && this.#leaving !== undefined) this.#supervised.notify();
  }

  /**
   * Reconnects when the server has answered the open commands. It refuses them too, so a publish among
   * them can be sent again. Without its reply it would be uncertain.
   */
  async #leave(cause: Error): Promise<void> {
    if (!this.up || !this.#canReconnect) return;
    const client = this.#leaving = this.#supervised.current;
    this.#lastError = cause;
    const isOver = (): boolean => this.#due === 0 || client !== this.#supervised.current;
    await withTimeout(
      LEAVE_TIMEOUT_MS,
      this.#context.clock,
      this.#closed,
      (over) => this.#supervised.until(isOver, over),
    );
    if (client === this.#supervised.current) this.#reconnect(cause);
    this.#leaving = undefined;
    this.#supervised.notify();
  }

  #watcherOf(
    dialled: { readonly client?: RedisClient },
    lost: (cause: Error) => void,
  ): ClientWatcher {
    const isCurrent = (): boolean =>
      dialled.client !== undefined && dialled.client === this.#supervised.current;
    return {
      leave: (cause) => void (isCurrent() ? this.#leave(cause) : lost(cause)),
      outage: (cause) => void (isCurrent() && this.#report(cause)),
      recovered: () => void (isCurrent() && this.#report(undefined)),
    };
  }

  /** Emits `disconnected` with the error, or `connected` without one, when the state changes. */
  #report(error: Error | undefined): void {
    if (this.#reportedDown === (error !== undefined)) return;
    this.#reportedDown = error !== undefined;
    this.#context.emit(error ? { type: "disconnected", error } : { type: "connected" });
  }

  #reconnect(cause: Error): void {
    const { user } = this.#source;
    if (user === undefined) this.#supervised.drop(cause);
    else (user.reconnect ?? user.redial)?.call(user, cause);
    // The poll of a client without events could miss a quick reconnect.
    if (user?.connected === false && !user.onConnection && this.#due > 0) this.#report(cause);
  }

  async #awaitUserClient(client: RedisClient, signal: AbortSignal): Promise<RedisClient> {
    if (this.#userClientUp === undefined) await client.connect?.();
    else await this.#supervised.until(() => this.#userClientUp!, signal);
    signal.throwIfAborted();
    await assertBytes(client);
    return client;
  }

  #userClientChanged(up: boolean, error: Error | undefined): void {
    this.#userClientUp = up;
    if (!up) this.#interruptions++;
    this.#lastError = up ? undefined : error ?? this.#lastError;
    if (up && this.#suspended) {
      this.#suspended = false;
      this.#supervised.start();
    }
    if (up) {
      // This skips the backoff. When the probe fails, the supervised connection dials again.
      this.#supervised.open().catch(() => {});
      void this.#checkRoleRegularly();
    } else this.#supervised.drop(error ?? new Error(CLOSED));
    if (this.#ended) {
      this.#suspended = true;
      this.#supervised.suspend();
    }
    this.#supervised.notify();
  }

  /** Reports the state of the user's client, while a command is pending or the client is down. */
  async #pollUserClient(): Promise<void> {
    this.#mustPoll = false;
    do {
      await this.#context.clock.sleep(STATE_INTERVAL_MS, this.#closed);
      if (this.#closed.aborted) return;
      this.#report(this.up ? undefined : this.unavailableError());
      this.#supervised.notify();
    } while (!this.#ended && (this.#due > 0 || !this.up));
    this.#mustPoll = true;
  }

  #changed(event: ConnectionStateEvent): void {
    this.#refusedForGood = event.code === "dialFailed" &&
      this.#isRefused(event.error) && this.#refusals.record("login");
    if (event.code === "up") {
      this.#refusals.forget("login");
      this.#lastError = undefined;
      this.#report(undefined);
    } else if (event.code === "lost") {
      this.#lastError = event.error;
      this.#report(event.error);
    } else if (this.#source.user === undefined) this.#lastError = event.error;
    else {
      this.#lastError ??= event.error;
      // The user's client may wait forever for the first reply of a silent server.
      if (!this.#userClientUp) this.#reconnect(event.error);
    }
  }

  /** The user's client reports a refused login by an event, and the dial that waits for it times out. */
  #isRefused(dialError: Error): boolean {
    return isLoginRefused(this.#source.user ? this.#lastError ?? dialError : dialError);
  }

  /** A master can become a replica and keep its connections. An idle worker would not notice that. */
  async #checkRoleRegularly(): Promise<void> {
    if (this.#checkingRole || !this.#canReconnect) return;
    this.#checkingRole = true;
    const signal = this.#closed;
    while (!signal.aborted && !this.#ended) {
      await this.#context.clock.sleep(ROLE_INTERVAL_MS, signal);
      const cluster = this.#supervised.current?.cluster === true;
      if (!this.up) continue;
      await this.#assertMaster({ cluster, call: (args) => this.call(args) })
        .catch((error) => this.leaveIfReplica(error));
    }
    this.#checkingRole = false;
  }

  /**
   * Probes the server, and checks its role if the user may run `INFO`.
   *
   * @throws {ConnectionError} when it is a replica that takes no writes.
   */
  async #assertMaster(client: RedisClient): Promise<void> {
    if (client.cluster === true || this.#infoRefused) {
      return void await client.call(["ECHO", "role"]);
    }
    let info: string;
    try {
      info = replyText(await client.call(["INFO", "replication"]));
    } catch (error) {
      if (errorKindOf(error) !== "fatal" || isLoginRefused(error)) throw error;
      this.#infoRefused = true;
      return await this.#assertMaster(client);
    }
    if (/^role:slave/m.test(info) && !/^slave_read_only:0/m.test(info)) {
      throw new ConnectionError("the server is a replica, which is read-only");
    }
  }
}

/** Bytes that are invalid UTF-8. */
const NO_TEXT: readonly number[] = [0xff, 0x00, 0xfe, 0x80, 0x0a, 0x0d];

/**
 * Checks that the client returns bytes unchanged.
 *
 * @throws {BabelQueueError} `invalid_option` when the client turns bytes into text: bodies would change
 * silently.
 */
async function assertBytes(client: RedisClient): Promise<void> {
  const sent = Uint8Array.from(NO_TEXT);
  const reply = await client.call(["ECHO", sent]);
  const echoed = isBytes(reply) ? [...reply] : null;
  if (echoed !== null && NO_TEXT.every((byte, at) => echoed[at] === byte)) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'client': its call() " +
      (echoed === null ? "does not return bytes" : "changes bytes on their way"),
  );
}

function withoutLastKey<Call extends ScriptCall>(call: Call): Call {
  return { ...call, keys: call.keys.slice(0, -1), lastKeyIsOptional: false };
}
