/**
 * The _default wait_: without the option `minReplicas`, a write that must not be lost waits briefly
 * for one replica, so that it survives a crash of the master. Unlike `minReplicas`
 * (`replica_wait.ts`), it never fails a write because the replica is slow or absent.
 *
 * 1. `INFO replication` shows whether the server is a master with a healthy replica. If it is not,
 *    writes cause no extra command.
 * 2. One `WAIT` follows each batch of writes. `WAIT` blocks its connection, so the writes that are
 *    sent meanwhile form the next batch.
 * 3. A `WAIT` that times out confirms its batch anyway. It is not repeated, because a repeat would
 *    also cover later writes, so under steady traffic a distant replica would never catch up.
 * 4. After a second of timeouts, the waiting pauses until the next `INFO`.
 *
 * @module
 */

import { messageOf, type TransportContext } from "@bq/core/transport";
import { type RedisClient, type RedisReply, replyText } from "../client.ts";
import {
  errorKindOf,
  isCommandRefused,
  isServerReply,
  UncertainError,
  UnsentError,
} from "../errors.ts";

const WAIT_TIMEOUT_MS = 250;
/** This many timeouts in a row add up to a second. */
const TIMEOUTS_BEFORE_PAUSE = 4;
/** How often a cluster node is asked for its replicas while it receives writes. */
const NODE_INFO_INTERVAL_MS = 4_000;
/**
 * Matches a replica that is in sync, and has reported to the master within the last second.
 * Dragonfly reports no `offset`, and its `lag` counts writes instead of seconds, so any lag passes.
 */
const HEALTHY_REPLICA = /^slave\d+:(?=.*\bstate=online\b)(.*\blag=[01]\b|(?!.*\boffset=).*\blag=)/m;

/** What the connections of one transport or companion share. */
export class DefaultWaitSetup {
  readonly context: Pick<TransportContext, "clock" | "emit">;
  // The server logs each refusal, so a refused command is never sent again.
  isInfoRefused = false;
  isWaitRefused = false;

  constructor(context: Pick<TransportContext, "clock" | "emit">) {
    this.context = context;
  }

  /** Turns the default wait off for every connection, and warns the first time. */
  recordWaitRefusal(error: unknown): void {
    if (this.isWaitRefused) return;
    this.isWaitRefused = true;
    this.context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "redisFailover",
      message: `the server refuses the command WAIT (${messageOf(error).trim()}), so a publish ` +
        "is confirmed before a replica has the message, and a failover can lose it. Grant the " +
        "Redis user +wait, or set 'minReplicas' to 0 to accept this risk",
    });
  }
}

/** The default wait of one connection. `WAIT` covers only that, so it must not reconnect. */
export class DefaultWait {
  readonly #client: Pick<RedisClient, "call">;
  readonly #setup: DefaultWaitSetup;
  readonly #isClusterNode: boolean;
  /** True if the last `INFO` showed a healthy replica, and the waiting has not paused since. */
  #expectsReplica = false;
  /** Only a successful `WAIT` resets this, so after a pause one timeout causes the next pause. */
  #timeoutsInARow = 0;
  /** True once a demotion has interrupted a `WAIT`. The server then runs no further command. */
  #wasUnblocked = false;
  /** Resolves when the last `WAIT` that was sent has finished. Only one is in flight at a time. */
  #lastWait: Promise<unknown> = Promise.resolve();
  /** The next `WAIT`, until it is sent. All writes in the meantime share it. */
  #queuedWait: Promise<void> | undefined;
  #nextNodeInfoAtMs = -Infinity;
  #pendingNodeInfo: Promise<void> | undefined;

  /** @param isClusterNode A node asks for `INFO` itself, because `RoleCheck` skips clusters. */
  constructor(client: Pick<RedisClient, "call">, setup: DefaultWaitSetup, isClusterNode = false) {
    this.#client = client;
    this.#setup = setup;
    this.#isClusterNode = isClusterNode;
  }

  /** Takes the text of `INFO replication`, and starts or stops waiting accordingly. */
  observe(info: string): void {
    this.#expectsReplica = /^role:master/m.test(info) && HEALTHY_REPLICA.test(info);
  }

  /**
   * Runs a write, and resolves once a replica has it or the wait has timed out.
   *
   * @param write Must send its command before it returns, so that the `WAIT` follows it.
   * @throws {UncertainError} if the master is lost or demoted during the wait.
   */
  writeAndConfirm(write: () => Promise<RedisReply>): Promise<RedisReply> {
    if (this.#isClusterNode) this.#refreshNodeInfo();
    const reply = write();
    if (!this.isActive && this.#pendingNodeInfo === undefined) return reply;
    const replicated = this.#pendingNodeInfo?.then(() => this.#joinNextWait()) ??
      this.#joinNextWait();
    // If the write itself fails, its error is the one to report.
    replicated.catch(() => {});
    return reply.then((value) => replicated.then(() => value));
  }

  /**
   * Returns the error to report for a failed command. When a demotion interrupts a `WAIT`, Redis
   * closes the connection without running the commands behind it, so they are safe to resend.
   */
  explain(error: Error): Error {
    const neverRan = this.#wasUnblocked && errorKindOf(error) === "lost" &&
      !(error instanceof UncertainError);
    if (!neverRan) return error;
    return new UnsentError("Cannot reach Redis: the master has been demoted", { cause: error });
  }

  get isActive(): boolean {
    return this.#expectsReplica && !this.#setup.isWaitRefused;
  }

  #refreshNodeInfo(): void {
    const setup = this.#setup;
    const nowMs = setup.context.clock.elapsed();
    if (nowMs < this.#nextNodeInfoAtMs || setup.isInfoRefused || setup.isWaitRefused) return;
    this.#nextNodeInfoAtMs = nowMs + NODE_INFO_INTERVAL_MS;
    this.#pendingNodeInfo ??= this.#client.call(["INFO", "replication"]).then(
      (info) => this.observe(replyText(info)),
      (error) => void (setup.isInfoRefused ||= isCommandRefused(error)),
    ).finally(() => this.#pendingNodeInfo = undefined);
  }

  #joinNextWait(): Promise<void> {
    return this.#queuedWait ??= this.#lastWait.then(() => {
      this.#queuedWait = undefined;
      if (!this.isActive) return;
      const wait = this.#client.call(["WAIT", "1", `${WAIT_TIMEOUT_MS}`]).then(
        (replicaCount) => this.#onWaitReply(Number(replicaCount)),
        (error) => this.#onWaitError(error),
      );
      this.#lastWait = wait.catch(() => {});
      return wait;
    });
  }

  #onWaitReply(replicaCount: number): void {
    this.#timeoutsInARow = replicaCount > 0 ? 0 : this.#timeoutsInARow + 1;
    if (this.#timeoutsInARow >= TIMEOUTS_BEFORE_PAUSE) this.#expectsReplica = false;
  }

  /** Returns if the batch counts as confirmed despite the error, and throws otherwise. */
  #onWaitError(error: unknown): void {
    const text = messageOf(error);
    this.#wasUnblocked ||= /^UNBLOCKED/.test(text);
    const isDemoted = errorKindOf(error) === "redial" || /(replica|slave) instances/.test(text);
    if (isDemoted) {
      // In a planned failover, a cluster node steps down only after its replica has every write.
      if (this.#isClusterNode) return;
    } else if (isServerReply(error)) {
      if (isCommandRefused(error) || errorKindOf(error) === "refused") {
        this.#setup.recordWaitRefusal(error);
      }
      return;
    }
    throw new UncertainError(
      `the master accepted the write, but was ${isDemoted ? "demoted" : "lost"} before a ` +
        `replica confirmed it: ${text}`,
      { cause: error },
    );
  }
}
