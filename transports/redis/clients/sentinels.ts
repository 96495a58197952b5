/**
 * Finds the current master through Redis Sentinel, and tracks failovers.
 *
 * In a planned failover, the old master keeps confirming writes for about 10 seconds, and then
 * discards them. So the transport _leaves_ it (stops writing) before a replica is promoted:
 *
 * 1. It _follows_ the Sentinels, which means that it subscribes to their failover events.
 * 2. When a Sentinel begins a failover, the main connection (the one for non-blocking commands)
 *    leaves the master. New connections wait until the failover finishes, aborts or times out.
 * 3. In case an event is missed, it also polls the Sentinels for the master's address.
 *
 * @module
 */

import {
  messageOf,
  Once,
  raceAbort,
  sleep,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import { type RedisReply, replyText } from "../client.ts";
import { isServerReply, SentinelError } from "../errors.ts";
import { firstAnswer } from "./first_answer.ts";
import { type Address, distinctAddresses, formatAddress, type ServerClient } from "./server.ts";

/** Published by a Sentinel that has won the vote to run a failover. */
const BEGIN_EVENT = "+elected-leader";
/** After one of these events, the Sentinel that published it reports the new master. */
const SWITCH_EVENTS: readonly string[] = ["+failover-state-reconf-slaves", "+switch-master"];
const ABORT_EVENTS: readonly string[] = [
  "-failover-abort-no-good-slave",
  "-failover-abort-slave-timeout",
];
/** The longest wait for a failover to finish. The Sentinel that runs it may have died. */
const FAILOVER_TIMEOUT_MS = 10_000;
const POLL_INTERVAL_MS = 2_000;
const CONNECT_TIMEOUT_MS = 3_000;

export interface SentinelsSetup {
  /** The Sentinels that the user configured. */
  readonly seeds: readonly Address[];
  /** The name under which the Sentinels monitor the master. */
  readonly name: string;
  /** Whether to also use the other Sentinels that the seeds know about. */
  readonly discoversOthers: boolean;
  /** Maximum number of Sentinels to follow. 0 also turns polling off. */
  readonly maxFollowed: number;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Aborts when the transport's clients are closed. */
  readonly closed: AbortSignal;
  /** Applies the ioredis option `natMap` to an address that a Sentinel reports. */
  translate(address: Address): Address;
  dial(address: Address, signal: AbortSignal): Promise<ServerClient>;
}

/** Queries and follows the Sentinels that monitor one master. */
export class Sentinels {
  readonly #setup: SentinelsSetup;
  /** Connections for queries, by `host:port`. Subscriptions have separate connections. */
  readonly #connections: Map<string, Promise<ServerClient>> = new Map();
  readonly #followedAddresses: Set<string> = new Set();
  #otherSentinels: readonly Address[] = [];
  /**
   * The Sentinel to query first: the last one that announced a master or answered. The others learn
   * of a failover later.
   */
  #firstToQuery: Address | undefined;
  /** Counts failover events, to detect that a query's answer may be outdated. */
  #failoverEventCount = 0;
  /** Set while a failover is in progress. Resolves at the next failover event, or on timeout. */
  #pendingFailover: PromiseWithResolvers<void> | undefined;
  /** The master that the main connection uses. */
  #masterInUse: { readonly address: Address; leave(cause: Error): void } | undefined;
  #isPolling = false;
  readonly #followWarning: Once = new Once();

  constructor(setup: SentinelsSetup) {
    this.#setup = setup;
  }

  /**
   * Returns the master's address. During a failover, it waits for the new master.
   *
   * @param leave Called when writes to this master must stop. Only the main connection passes it.
   * @throws {SentinelError} if no Sentinel reports a master.
   */
  async master(signal: AbortSignal, leave?: (cause: Error) => void): Promise<Address> {
    for (;;) {
      if (this.#pendingFailover !== undefined) {
        await raceAbort(this.#pendingFailover.promise, signal);
      }
      const address = await this.#queryMaster(signal);
      if (address === undefined) continue;
      if (leave === undefined) return address;
      this.#masterInUse = { address, leave };
      if (!this.#isPolling) void this.#pollUntilClosed();
      void this.#discoverSentinels();
      return address;
    }
  }

  /** Returns undefined if a failover event during the query may have made the answer outdated. */
  async #queryMaster(signal: AbortSignal): Promise<Address | undefined> {
    const { name, context: { clock }, translate } = this.#setup;
    const eventCountBefore = this.#failoverEventCount;
    const query = async (sentinel: Address): Promise<[sentinel: Address, master: Address]> => {
      try {
        const reply = await this.#sendCommand(sentinel, "GET-MASTER-ADDR-BY-NAME");
        if (!Array.isArray(reply)) {
          throw new Error(`unknown master name '${name}'; check 'clientOptions.name'`);
        }
        return [
          sentinel,
          translate({ host: replyText(reply[0]), port: Number(replyText(reply[1])) }),
        ];
      } catch (cause) {
        throw new SentinelError(sentinel, cause);
      }
    };
    const [sentinel, master] = await firstAnswer(this.#knownSentinels(), query, clock, signal);
    if (eventCountBefore !== this.#failoverEventCount) return undefined;
    this.#firstToQuery = sentinel;
    return master;
  }

  #knownSentinels(): Address[] {
    return distinctAddresses(
      [this.#firstToQuery ?? [], this.#setup.seeds, this.#otherSentinels].flat(),
    );
  }

  async #sendCommand(sentinel: Address, subcommand: string): Promise<RedisReply> {
    const key = formatAddress(sentinel);
    let connection = this.#connections.get(key);
    if (connection === undefined) {
      connection = this.#dial(sentinel);
      this.#connections.set(key, connection);
      void connection.then((client) => client.untilEnded(), () => {}).then(() =>
        this.#connections.delete(key)
      );
    }
    const client = await connection;
    return await client.call(["SENTINEL", subcommand, this.#setup.name]).catch((error) => {
      if (!isServerReply(error)) void client.close();
      throw error;
    });
  }

  #dial(sentinel: Address): Promise<ServerClient> {
    const { context: { clock }, closed, dial } = this.#setup;
    const timeoutError = (): Error => new Error(`no answer within ${CONNECT_TIMEOUT_MS} ms`);
    return withTimeout(CONNECT_TIMEOUT_MS, clock, closed, (s) => dial(sentinel, s), timeoutError);
  }

  /** Finds and follows the other Sentinels, because any of them may lead a failover. */
  async #discoverSentinels(): Promise<void> {
    const { discoversOthers, translate } = this.#setup;
    this.#followAll();
    if (!discoversOthers) return;
    const reply = await this.#sendCommand(this.#firstToQuery!, "SENTINELS").catch(() => null);
    if (!Array.isArray(reply)) return;
    // Each Sentinel is described by a flat list of alternating field names and values.
    this.#otherSentinels = reply.map((fields: readonly RedisReply[]) => {
      const words = fields.map(replyText);
      const readField = (name: string): string => words[words.indexOf(name) + 1] ?? "";
      return translate({ host: readField("ip"), port: Number(readField("port")) });
    });
    this.#followAll();
  }

  async #pollUntilClosed(): Promise<void> {
    const { context: { clock }, closed, maxFollowed } = this.#setup;
    this.#isPolling = true;
    while (maxFollowed > 0) {
      await clock.sleep(POLL_INTERVAL_MS, closed);
      if (closed.aborted) return;
      this.#followAll();
      await this.#leaveIfMasterChanged();
    }
  }

  /** Leaves the master if the Sentinels report a different one. Stays if none answers. */
  async #leaveIfMasterChanged(): Promise<void> {
    const masterInUse = this.#masterInUse;
    const master = await this.#queryMaster(this.#setup.closed).catch(() => undefined);
    if (masterInUse === undefined || master === undefined) return;
    if (formatAddress(master) === formatAddress(masterInUse.address)) return;
    masterInUse.leave(new Error(`the Sentinels reported a new master, ${formatAddress(master)}`));
  }

  #followAll(): void {
    for (const sentinel of this.#knownSentinels().slice(0, this.#setup.maxFollowed)) {
      if (!this.#followedAddresses.has(formatAddress(sentinel))) void this.#follow(sentinel);
    }
  }

  /** Subscribes to a Sentinel's events until the connection closes. The next poll reconnects. */
  async #follow(sentinel: Address): Promise<void> {
    this.#followedAddresses.add(formatAddress(sentinel));
    const client = await this.#dial(sentinel).catch(() => undefined);
    try {
      await client?.subscribe(
        [BEGIN_EVENT, ...SWITCH_EVENTS, ...ABORT_EVENTS],
        (channel, message) => this.#onFailoverEvent(sentinel, channel, message),
      );
      await client?.untilEnded();
    } catch (error) {
      await client?.close();
      // The Sentinel logs each refused subscription, so keep it marked as followed and never retry.
      if (isServerReply(error)) return this.#warnCannotFollow(sentinel, error);
    }
    this.#followedAddresses.delete(formatAddress(sentinel));
  }

  #onFailoverEvent(sentinel: Address, channel: string, message: string): void {
    const { name, context: { clock }, closed } = this.#setup;
    // Ignore events about other masters. `+switch-master` alone omits the leading word "master".
    if (!message.startsWith(channel === "+switch-master" ? `${name} ` : `master ${name} `)) return;
    this.#failoverEventCount++;
    this.#pendingFailover?.resolve();
    this.#pendingFailover = undefined;
    if (channel === BEGIN_EVENT) {
      const failover = Promise.withResolvers<void>();
      this.#pendingFailover = failover;
      const finishedOrClosed = raceAbort(failover.promise, closed, () => {});
      void sleep(clock, FAILOVER_TIMEOUT_MS, finishedOrClosed).then(() => {
        if (this.#pendingFailover === failover) this.#pendingFailover = undefined;
        failover.resolve();
      });
      this.#masterInUse?.leave(new Error(`a Sentinel started a failover of '${name}'`));
    } else if (SWITCH_EVENTS.includes(channel)) {
      this.#firstToQuery = sentinel;
      void this.#leaveIfMasterChanged();
    }
  }

  #warnCannotFollow(sentinel: Address, error: unknown): void {
    if (!this.#followWarning.first()) return;
    this.#setup.context.emit({
      type: "warning",
      code: "setting",
      message: "Cannot subscribe to failover events from the Sentinel at " +
        `${formatAddress(sentinel)}: ${messageOf(error)}. Without these events, a planned ` +
        "failover can lose a few seconds of published messages. To allow the subscription, " +
        "grant the Sentinel user +subscribe and allchannels",
    });
  }
}
