/**
 * Sends the transport's non-blocking commands and Lua scripts, and keeps their connection alive.
 * `SupervisedConnection` schedules each _dial_ (connection attempt), with timeout and backoff. What
 * a dial does depends on who owns the client:
 *
 * - With the transport's _own_ clients, each dial creates a client and _probes_ the server with a
 *   harmless command. Where possible, it also checks that the server is not a read-only replica.
 *   A user's `Bun.redis` takes this path too, because the transport uses only duplicates of it.
 * - The _user's_ client reconnects by itself, so a dial only waits for that, and then probes the
 *   server. The transport never closes this client.
 *
 * A connection can be useless even though its socket is open, so there are three further checks.
 * On the user's client, check 1 needs a `reconnect` method, and check 2 `reconnect` or `redial`.
 *
 * 1. `ReplyWatchdog` reconnects if pending commands get no reply.
 * 2. If an error or `RoleCheck` shows that a failover has demoted the server, the connection
 *    is _drained_: it takes no new commands, waits for the pending replies, and reconnects.
 * 3. After a long silence, `afterProbe` tests the connection before it sends a write.
 *
 * @module
 */

import {
  BabelQueueError,
  type ConnectionError,
  type ConnectionStateEvent,
  isBytes,
  raceAbort,
  Refusals,
  sleep,
  SupervisedConnection,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import {
  type ClientWatcher,
  type Command,
  type OwnClient,
  type OwnClientFactory,
  type RedisArgument,
  type RedisClient,
  type RedisReply,
  type Script,
  type ScriptCall,
  toEvalshaCommand,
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
import { RoleCheck } from "./clients/role_check.ts";

/** Timeout of one dial, including its probe. */
export const DIAL_TIMEOUT_MS = 5_000;
/** Longer, because the user's client reconnects with its own backoff. */
const USER_DIAL_TIMEOUT_MS = 10_000;
const CLOSE_TIMEOUT_MS = 500;
/** How long a draining connection waits for its pending replies. */
const DRAIN_TIMEOUT_MS = 2_000;
/** How often to read `connected` on a user's client that emits no connection events. */
const STATE_POLL_INTERVAL_MS = 250;
/** After this long without a reply, the connection is probed before the next write. */
const SILENCE_BEFORE_PROBE_MS = 10_000;
/** A login refused for this long on reconnects is fatal, unless credentials rotate. */
const LOGIN_REFUSAL_TIMEOUT_MS = 30_000;

const CLOSED_MESSAGE = "the connection is closed";

/** Where the connection gets its client: from the user, or from a factory of own clients. */
export type ClientSource =
  | { readonly user: RedisClient; readonly own?: never; readonly rotates?: never }
  /** `rotates` is true if credentials come from a function, so the next dial may have new ones. */
  | { readonly user?: never; readonly own: OwnClientFactory; readonly rotates: boolean };

/** The transport's main connection. It also dials the extra clients that blocking commands need. */
export class BrokerConnection {
  /** Keys that the server's ACL has refused. Scripts that can run without them leave them out. */
  readonly forbiddenKeys: Set<string> = new Set();
  readonly #source: ClientSource;
  readonly #context: Omit<TransportContext, "bytes">;
  readonly #watchdog: ReplyWatchdog | undefined;
  readonly #roleCheck: RoleCheck;
  readonly #closed: AbortSignal;
  readonly #closingClients: Map<RedisClient, Promise<unknown>> = new Map();
  readonly #supervisor: SupervisedConnection<RedisClient>;
  /** True from when the user's client closes for good until the user reconnects it. Stops dials. */
  #isSuspended = false;
  /** True if the user's client has `connected` but no events, and nothing is polling it yet. */
  #needsPoller: boolean;
  #pendingReplyCount = 0;
  /** The client that is being drained before a reconnect. It gets no new commands. */
  #drainingClient: RedisClient | undefined;
  #stopListeningToUserClient: (() => void) | undefined;
  /** The state in the last event from the user's client; undefined before its first event. */
  #isUserClientUp: boolean | undefined;
  /** Why the connection is down. Cleared when it comes back. */
  #lastError: Error | undefined;
  readonly #loginRefusals: Refusals;
  /** True while the server has been refusing the login for `LOGIN_REFUSAL_TIMEOUT_MS` or longer. */
  #hasLoginRefusalPersisted = false;
  /** True between a `disconnected` event and the next `connected` event. */
  #isReportedDown = false;
  #interruptions = 0;
  /**
   * When the last successful command was sent. This uses the wall clock, because that keeps running
   * while the machine is asleep.
   */
  #lastAliveAtMs = 0;
  /** The probe of `afterProbe` that is in flight, which concurrent callers share. */
  #pendingProbe: Promise<unknown> | undefined;

  /** @param closed Aborted when the transport closes, which stops the periodic checks. */
  constructor(source: ClientSource, context: Omit<TransportContext, "bytes">, closed: AbortSignal) {
    const { clock } = context;
    const { user } = source;
    this.#source = source;
    this.#context = context;
    this.#closed = closed;
    this.#needsPoller = user?.connected !== undefined &&
      user.onConnection === undefined;
    this.#loginRefusals = new Refusals(clock, LOGIN_REFUSAL_TIMEOUT_MS);
    this.#supervisor = new SupervisedConnection<RedisClient>({
      clock,
      random: () => context.random(),
      dialTimeoutMs: user ? USER_DIAL_TIMEOUT_MS : DIAL_TIMEOUT_MS,
      dial: (signal, onLost) =>
        user ? this.#awaitUserClient(user, signal) : this.dial(signal, onLost),
      destroy: (client) => {
        if (!user) this.destroy(client);
      },
      // The first dial must not be reported as an event, so `open` starts watching only after it.
      emit: () => {},
    });
    this.#roleCheck = new RoleCheck(clock, closed, {
      usableClient: () => this.up ? this.#supervisor.current : undefined,
      hasEnded: () => this.#hasUserClientEnded,
      call: (args) => this.call(args),
      onFailure: (error) => this.reconnectIfReplica(error),
    });
    if (user === undefined || user.reconnect !== undefined) {
      this.#watchdog = new ReplyWatchdog(
        clock,
        closed,
        (cause) => this.#reconnect(cause),
        () => this.#supervisor.current?.bytesRead,
      );
    }
  }

  /** True if a command would be sent immediately. */
  get up(): boolean {
    const client = this.#supervisor.current;
    return client !== undefined && client !== this.#drainingClient && client.connected !== false;
  }

  /** The number of times that the user's client has disconnected. It may then resend commands. */
  get interruptions(): number {
    return this.#interruptions;
  }

  /** True if the default wait is known to be idle, as on a server without a replica. */
  get skipsDefaultWait(): boolean {
    return (this.#supervisor.current as OwnClient | undefined)?.defaultWait?.isActive === false;
  }

  get isInfoRefused(): boolean {
    return this.#roleCheck.isInfoRefused;
  }

  /** True if `dial` can open a second connection for blocking commands. */
  get canBlock(): boolean {
    const { user } = this.#source;
    return user === undefined || user.duplicate !== undefined;
  }

  /** Connects for the first time. If this rejects, the caller must call `close`. */
  async open(signal: AbortSignal): Promise<void> {
    await raceAbort(this.#supervisor.open(), signal);
    this.#lastAliveAtMs = this.#context.clock.now();
    this.#supervisor.watch((event) => {
      if (event) this.#onSupervisorEvent(event);
    });
    this.#stopListeningToUserClient = this.#source.user?.onConnection?.((up, error) =>
      this.#onUserClientChange(up, error)
    );
    if (this.#canReconnect) void this.#roleCheck.runPeriodically();
  }

  /**
   * Creates a client, connects it and probes the server. The caller must pass the client to
   * `destroy` when it is done.
   *
   * @param onLost Called if the main connection is lost. Absent for a blocking connection.
   */
  async dial(signal: AbortSignal, onLost?: (cause: Error) => void): Promise<RedisClient> {
    const { user, own } = this.#source;
    // The watcher must exist before its client does, so it finds the client through `clientRef`.
    const clientRef: { client?: RedisClient } = {};
    const watcher = onLost && this.#createWatcher(clientRef, onLost);
    const client = user ? user.duplicate!() : await own.make(signal, watcher);
    clientRef.client = client;
    const destroy = (): void => this.destroy(client);
    signal.addEventListener("abort", destroy, { once: true });
    try {
      signal.throwIfAborted();
      client.onConnection?.((up, error) => {
        if (!up) onLost?.(error ?? new Error(CLOSED_MESSAGE));
      });
      await client.connect?.();
      if (this.#canReconnect) await this.#roleCheck.assertMaster(client);
      return client;
    } catch (error) {
      destroy();
      throw error;
    } finally {
      signal.removeEventListener("abort", destroy);
    }
  }

  /** Starts closing a client from `dial`, and ignores its errors. `close` waits for the result. */
  destroy(client: RedisClient): void {
    if (this.#closingClients.has(client)) return;
    const closing = (async () => await client.close?.())().catch(() => {});
    this.#closingClients.set(client, closing.then(() => this.#closingClients.delete(client)));
  }

  /** Calls `watcher` after every state change. Returns a function that unregisters it. */
  watch(watcher: () => void): () => void {
    return this.#supervisor.watch(watcher);
  }

  /** Drains the connection and reconnects if the error shows that the server is not the master. */
  reconnectIfReplica(error: Error): void {
    if (errorKindOf(error) === "redial") void this.#drainAndReconnect(error);
  }

  /** Resolves when the connection is up, the user's client closes for good, or `signal` aborts. */
  ready(signal: AbortSignal): Promise<void> {
    if (this.#needsPoller) void this.#pollUserClient();
    return this.#supervisor.until(() => this.up || this.#hasUserClientEnded, signal);
  }

  /**
   * Sends a command.
   *
   * @param key Selects the node in a cluster.
   * @param script For an `EVALSHA`: the script to send with `EVAL` if the server has not cached it.
   *   Contract: R9.
   * @param awaitsReplicas If true, an own client also waits for the replicas.
   * @throws {UnsentError} if the server did not receive the command.
   */
  call(
    args: readonly RedisArgument[],
    key?: string,
    script?: Script,
    awaitsReplicas = false,
  ): Promise<RedisReply> {
    return new Promise((resolve, reject) =>
      this.#dispatch(args, key, script, awaitsReplicas, { resolve, reject })
    );
  }

  /**
   * Sends a command for `call`. It settles `caller` directly instead of chaining promises, even
   * after a fallback to `EVAL`, so that callers get their replies in the server's order.
   */
  #dispatch(
    args: readonly RedisArgument[],
    key: string | undefined,
    script: Script | undefined,
    awaitsReplicas: boolean,
    caller: Omit<PromiseWithResolvers<RedisReply>, "promise">,
  ): void {
    if (!this.up) return caller.reject(this.unavailableError());
    const client = this.#supervisor.current!;
    const reply = awaitsReplicas && this.#source.own !== undefined
      ? (client as OwnClient).store(args, key!, script?.source)
      : callClient(client, args, key, script?.source);
    this.#pendingReplyCount++;
    this.#watchdog?.recordSent(args);
    if (this.#needsPoller) void this.#pollUserClient();
    const sentAtMs = this.#context.clock.now();
    reply.then((value) => {
      this.#lastAliveAtMs = sentAtMs;
      this.#onCommandSettled(args);
      caller.resolve(value);
    }, (error) => {
      this.#onCommandSettled(args);
      if (script !== undefined && isUnknownScript(error)) {
        return this.#dispatch(
          ["EVAL", script.source, ...args.slice(2)],
          key,
          undefined,
          awaitsReplicas,
          caller,
        );
      }
      caller.reject(this.#handleCommandError(client, error));
    });
  }

  /** Starts a reconnect if a command's error requires one. Returns the error for the caller. */
  #handleCommandError(client: RedisClient, error: Error): Error {
    // An expired token causes this refusal. The command did not run, and the next dial asks the
    // credentials function for a new token.
    const isLoginExpired = this.#source.rotates && isLoginRefused(error) &&
      errorKindOf(error) !== "lost";
    // Redis closes the connection after an oversized command. A publish that followed on this
    // connection would get no reply, so its outcome would be uncertain.
    const serverWillClose = this.#source.user === undefined && isTooLarge(error);
    const mustReconnect = isLoginExpired || serverWillClose || errorKindOf(error) === "redial";
    if (mustReconnect && client === this.#supervisor.current) void this.#drainAndReconnect(error);
    if (isLoginExpired) return this.unavailableError();
    return (client as OwnClient).defaultWait?.explain(error) ?? error;
  }

  get keyPrefix(): string {
    return this.#supervisor.current?.keyPrefix ?? "";
  }

  /** Returns the servers that hold keys: the masters of a cluster, or else the one server. */
  async servers(): Promise<readonly Pick<RedisClient, "call">[]> {
    const client = this.#supervisor.current;
    if (client?.cluster !== true) return [{ call: (args) => this.call(args) }];
    if (client.masters !== undefined) return await client.masters();
    throw new BabelQueueError(
      "unsupported",
      "Cannot query every cluster node: the client you passed has no masters() method",
    );
  }

  /** Runs a script. If the ACL refuses a key and the last key is optional, retries without it. */
  run(requestedCall: ScriptCall): Promise<RedisReply> {
    const call = this.withoutForbiddenKey(requestedCall);
    const reply = this.call(toEvalshaCommand(call), call.keys[0], call.script);
    if (!call.lastKeyIsOptional) return reply;
    // If any key is forbidden, Redis rejects the call before the script starts, without naming the
    // key. So the optional key is recorded as forbidden only if the call succeeds without it.
    return reply.catch(async (error) => {
      if (!isKeyRefused(error)) throw error;
      const retryReply = await this.run(withoutLastKey(call));
      this.forbiddenKeys.add(call.keys.at(-1)!);
      return retryReply;
    });
  }

  /** Returns the call without its optional key if that key is known to be forbidden. */
  withoutForbiddenKey<Call extends ScriptCall>(call: Call): Call {
    const isForbidden = call.lastKeyIsOptional && this.forbiddenKeys.has(call.keys.at(-1)!);
    return isForbidden ? withoutLastKey(call) : call;
  }

  send(command: Command): Promise<RedisReply> {
    return "script" in command ? this.run(command) : this.call(command.command, command.key);
  }

  /** Sends a write that must not be lost, and waits for the replicas where possible. */
  store(command: Command): Promise<RedisReply> {
    const [args, key, script] = "script" in command
      ? [toEvalshaCommand(command), command.keys[0], command.script]
      : [command.command, command.key];
    return this.afterProbe(key, () => this.call(args, key, script, true));
  }

  /**
   * Calls `send`, but first probes the connection if it has been silent for a long time. While a
   * process is frozen, its connection can die unnoticed, and a write sent on it would have an
   * uncertain outcome. The probe reveals the dead connection, so the write fails as unsent instead,
   * and is safe to retry.
   */
  afterProbe(key: string | undefined, send: () => Promise<RedisReply>): Promise<RedisReply> {
    const needsProbe = this.#pendingProbe === undefined &&
      this.#context.clock.now() - this.#lastAliveAtMs > SILENCE_BEFORE_PROBE_MS;
    if (needsProbe) {
      this.#pendingProbe = this.call(["ECHO", "role"], key).catch(() => {});
      void this.#pendingProbe.then(() => this.#pendingProbe = undefined);
    }
    return this.#pendingProbe?.then(send) ?? send();
  }

  unavailableError(): ConnectionError {
    const cause = this.#lastError ?? new Error("no connection");
    if (this.#hasUserClientEnded) {
      return new UnsentError(
        "Cannot reach Redis: the client you passed is permanently closed; " +
          "pass a client that reconnects",
        { fatal: true, cause },
      );
    }
    const { message, fatal } = connectionError("reach Redis", cause);
    // A refused login may be temporary: a restarted server may get its users only later, and a
    // credentials function may return a new password.
    const mayRecover = isLoginRefused(cause) &&
      (this.#source.rotates || !this.#hasLoginRefusalPersisted);
    return new UnsentError(message, { fatal: fatal && !mayRecover, cause });
  }

  /** Closes the clients that `dial` created, and stops listening to the user's client. */
  async close(): Promise<void> {
    this.#stopListeningToUserClient?.();
    this.#supervisor.close();
    const { own } = this.#source;
    if (own === undefined && this.#closingClients.size === 0) return;
    const closing = Promise.all([...this.#closingClients.values(), own?.close()]);
    await sleep(this.#context.clock, CLOSE_TIMEOUT_MS, closing);
  }

  get #hasUserClientEnded(): boolean {
    return this.#source.user?.ended === true;
  }

  get #canReconnect(): boolean {
    const { user } = this.#source;
    return user === undefined || (user.reconnect ?? user.redial) !== undefined;
  }

  #onCommandSettled(args: readonly RedisArgument[]): void {
    this.#watchdog?.recordAnswer(args);
    this.#pendingReplyCount--;
    const isDrained = this.#pendingReplyCount === 0 && this.#drainingClient !== undefined;
    if (isDrained) this.#supervisor.notify();
  }

  /**
   * Stops sending, waits for the pending replies, and reconnects. A server that has just refused
   * one command, for example because it was demoted, is likely to refuse the pending ones too. A
   * refused publish is safe to retry, but disconnecting before its reply would leave it uncertain.
   */
  async #drainAndReconnect(cause: Error): Promise<void> {
    if (!this.up || !this.#canReconnect) return;
    const client = this.#supervisor.current;
    this.#drainingClient = client;
    this.#lastError = cause;
    const isDrainedOrReplaced = (): boolean =>
      this.#pendingReplyCount === 0 || client !== this.#supervisor.current;
    await withTimeout(
      DRAIN_TIMEOUT_MS,
      this.#context.clock,
      this.#closed,
      (signal) => this.#supervisor.until(isDrainedOrReplaced, signal),
    );
    if (client === this.#supervisor.current) this.#reconnect(cause);
    this.#drainingClient = undefined;
    this.#supervisor.notify();
  }

  /** Creates the listener through which an own client reports failovers and cluster outages. */
  #createWatcher(
    clientRef: { readonly client?: RedisClient },
    onLost: (cause: Error) => void,
  ): ClientWatcher {
    const isCurrent = (): boolean =>
      clientRef.client !== undefined && clientRef.client === this.#supervisor.current;
    return {
      onDemotion: (cause) => {
        if (isCurrent()) void this.#drainAndReconnect(cause);
        else onLost(cause);
      },
      outage: (cause) => {
        if (isCurrent()) this.#reportState(cause);
      },
      recovered: () => {
        if (isCurrent()) this.#reportState(undefined);
      },
    };
  }

  /** Emits `disconnected` if there is an error, or else `connected`, unless nothing has changed. */
  #reportState(error: Error | undefined): void {
    const isDown = error !== undefined;
    if (this.#isReportedDown === isDown) return;
    this.#isReportedDown = isDown;
    this.#context.emit(error ? { type: "disconnected", error } : { type: "connected" });
  }

  #reconnect(cause: Error): void {
    const { user } = this.#source;
    if (user === undefined) this.#supervisor.drop(cause);
    else (user.reconnect ?? user.redial)?.call(user, cause);
    // If the client has no events, polling could miss a quick reconnect, so report the loss now.
    const isDownWithoutEvent = user?.connected === false && !user.onConnection;
    if (isDownWithoutEvent && this.#pendingReplyCount > 0) this.#reportState(cause);
  }

  /** The dial for the user's client: waits until it is connected, and probes it. */
  async #awaitUserClient(client: RedisClient, signal: AbortSignal): Promise<RedisClient> {
    // Until the client's first event, it may never have been connected, so connect it here.
    if (this.#isUserClientUp === undefined) await client.connect?.();
    else await this.#supervisor.until(() => this.#isUserClientUp!, signal);
    signal.throwIfAborted();
    await assertBinarySafe(client);
    return client;
  }

  #onUserClientChange(up: boolean, error: Error | undefined): void {
    this.#isUserClientUp = up;
    if (up) this.#onUserClientUp(error);
    else this.#onUserClientDown(error);
    if (this.#hasUserClientEnded) {
      this.#isSuspended = true;
      this.#supervisor.suspend();
    }
    this.#supervisor.notify();
  }

  /** @param lastError Set if the client does not know whether it has recovered from this error. */
  #onUserClientUp(lastError: Error | undefined): void {
    this.#lastError = lastError;
    if (this.#isSuspended) {
      this.#isSuspended = false;
      this.#supervisor.start();
    }
    // Dial now, without waiting for the backoff. If the probe fails, the supervisor dials again.
    this.#supervisor.open().catch(() => {});
    if (this.#canReconnect) void this.#roleCheck.runPeriodically();
  }

  #onUserClientDown(error: Error | undefined): void {
    this.#interruptions++;
    this.#lastError = error ?? this.#lastError;
    this.#supervisor.drop(error ?? new Error(CLOSED_MESSAGE));
  }

  /** Polls and reports the state of the user's client while it is down or has commands pending. */
  async #pollUserClient(): Promise<void> {
    this.#needsPoller = false;
    do {
      await this.#context.clock.sleep(STATE_POLL_INTERVAL_MS, this.#closed);
      if (this.#closed.aborted) return;
      this.#reportState(this.up ? undefined : this.unavailableError());
      this.#supervisor.notify();
    } while (!this.#hasUserClientEnded && (this.#pendingReplyCount > 0 || !this.up));
    this.#needsPoller = true;
  }

  /** Records the supervisor's events: the connection is `up`, is `lost`, or a dial has failed. */
  #onSupervisorEvent(event: ConnectionStateEvent): void {
    const isLoginFailure = event.code === "dialFailed" && this.#isLoginFailure(event.error);
    if (isLoginFailure) this.#hasLoginRefusalPersisted = this.#loginRefusals.record("login");
    else this.#hasLoginRefusalPersisted = false;

    if (event.code === "up") {
      this.#loginRefusals.forget("login");
      this.#lastError = undefined;
      this.#reportState(undefined);
    } else if (event.code === "lost") {
      this.#lastError = event.error;
      this.#reportState(event.error);
    } else {
      this.#onDialFailed(event.error);
    }
  }

  #onDialFailed(error: Error): void {
    if (this.#source.user === undefined) {
      this.#lastError = error;
      return;
    }
    this.#lastError ??= error;
    // The user's client may wait forever for a silent server's first reply, so make it retry.
    if (!this.#isUserClientUp) this.#reconnect(error);
  }

  /**
   * Returns true if a dial failed on the login. The user's client reports that in an event, which
   * sets `#lastError`, while the dial that waits for the client merely times out.
   */
  #isLoginFailure(dialError: Error): boolean {
    return isLoginRefused(this.#source.user ? this.#lastError ?? dialError : dialError);
  }
}

const INVALID_UTF8: readonly number[] = [0xff, 0x00, 0xfe, 0x80, 0x0a, 0x0d];

/** Throws `invalid_option` if the client turns bytes into text, silently corrupting bodies. */
async function assertBinarySafe(client: RedisClient): Promise<void> {
  const sent = Uint8Array.from(INVALID_UTF8);
  const reply = await client.call(["ECHO", sent]);
  const echoed = isBytes(reply) ? [...reply] : null;
  if (echoed !== null && INVALID_UTF8.every((byte, i) => echoed[i] === byte)) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'client': its call() method " +
      (echoed === null ? "does not return bytes" : "corrupts binary data"),
  );
}

function withoutLastKey<Call extends ScriptCall>(call: Call): Call {
  return { ...call, keys: call.keys.slice(0, -1), lastKeyIsOptional: false };
}
