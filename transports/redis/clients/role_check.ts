/**
 * Checks that a server is the master, on each dial and then periodically. A failover can demote a
 * master but leave it connected, which an idle worker would not notice. The same reply tells the
 * default wait (`default_wait.ts`) whether the master has a replica.
 *
 * @module
 */

import { ConnectionError, type TransportContext } from "@bq/core/transport";
import {
  type OwnClient,
  type RedisArgument,
  type RedisClient,
  type RedisReply,
  replyText,
} from "../client.ts";
import { isCommandRefused } from "../errors.ts";

const ROLE_CHECK_INTERVAL_MS = 2_500;

/** What the periodic check needs from the main connection. */
interface CheckedConnection {
  /** Returns the current client, or undefined if no command can be sent now. */
  usableClient(): RedisClient | undefined;
  /** Returns true if the user's client has closed for good. */
  hasEnded(): boolean;
  call(args: readonly RedisArgument[]): Promise<RedisReply>;
  onFailure(error: Error): void;
}

export class RoleCheck {
  readonly #clock: TransportContext["clock"];
  readonly #closed: AbortSignal;
  readonly #connection: CheckedConnection;
  #isRunning = false;
  /** True once the server has refused `INFO`. It logs each refusal, so `INFO` is not sent again. */
  #isInfoRefused = false;

  constructor(
    clock: TransportContext["clock"],
    closed: AbortSignal,
    connection: CheckedConnection,
  ) {
    this.#clock = clock;
    this.#closed = closed;
    this.#connection = connection;
  }

  get isInfoRefused(): boolean {
    return this.#isInfoRefused;
  }

  /** Checks until the transport or the user's client closes. Does nothing if already running. */
  async runPeriodically(): Promise<void> {
    if (this.#isRunning) return;
    this.#isRunning = true;
    const connection = this.#connection;
    while (!this.#closed.aborted && !connection.hasEnded()) {
      await this.#clock.sleep(ROLE_CHECK_INTERVAL_MS, this.#closed);
      const client = connection.usableClient();
      if (client === undefined) continue;
      await this.assertMaster(client, connection)
        .catch((error) => connection.onFailure(error));
    }
    this.#isRunning = false;
  }

  /**
   * Probes the server, and checks its role unless it is a cluster or refuses `INFO`. In those cases
   * the probe is an `ECHO`, whose reply is ignored. Without `INFO`, a replica is therefore detected
   * only when it refuses a write.
   *
   * @param sender Sends the commands to `client`.
   * @throws {ConnectionError} if the server is a read-only replica.
   */
  async assertMaster(
    client: RedisClient,
    sender: Pick<RedisClient, "call"> = client,
  ): Promise<void> {
    if (client.cluster === true || this.#isInfoRefused) {
      await sender.call(["ECHO", "role"]);
      return;
    }
    let info: string;
    try {
      info = replyText(await sender.call(["INFO", "replication"]));
    } catch (error) {
      if (!isCommandRefused(error)) throw error;
      this.#isInfoRefused = true;
      return await this.assertMaster(client, sender);
    }
    (client as OwnClient).defaultWait?.observe(info);
    const isReadOnlyReplica = /^role:slave/m.test(info) && !/^slave_read_only:0/m.test(info);
    if (isReadOnlyReplica) {
      throw new ConnectionError("the server is a replica, which is read-only");
    }
  }
}
