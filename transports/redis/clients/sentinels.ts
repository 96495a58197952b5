/**
 * Finds the master through its Sentinels, and follows their failovers.
 *
 * In a planned failover the old master goes on confirming writes for about 10 seconds, and then erases them. So the
 * transport leaves it when a Sentinel begins the failover, which is before the replica is promoted.
 *
 * @module
 */

import {
  firstOf,
  messageOf,
  Once,
  sleep,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import { type RedisReply, replyText } from "../client.ts";
import { isAnswer, SentinelError } from "../errors.ts";
import { firstAnswer } from "./first_answer.ts";
import { type Address, addressText, distinct, type ServerClient } from "./server.ts";

/** A Sentinel has the votes for a failover. */
const BEGUN = "+elected-leader";
/** This Sentinel names the new master from now on. */
const SWITCHED: readonly string[] = ["+failover-state-reconf-slaves", "+switch-master"];
const ABORTED: readonly string[] = [
  "-failover-abort-no-good-slave",
  "-failover-abort-slave-timeout",
];
/** Longest wait for the end of a failover, in milliseconds. Its Sentinel may have died. */
const FAILOVER_TIMEOUT_MS = 10_000;
/** Interval of the question for the master, which makes up for a missed event, in milliseconds. */
const POLL_INTERVAL_MS = 2_000;
/** Timeout of a connect to a Sentinel, in milliseconds. */
const SENTINEL_TIMEOUT_MS = 3_000;

/** The parts of {@linkcode Sentinels}. */
export interface SentinelsSetup {
  /** The Sentinels that the user has named. */
  readonly seeds: readonly Address[];
  /** The name of the master. */
  readonly name: string;
  /** True adds the Sentinels that the named ones know. */
  readonly discovers: boolean;
  /** Maximum number of Sentinels whose events are followed. */
  readonly maxFollowed: number;
  readonly context: Pick<TransportContext, "clock" | "emit">;
  readonly closed: AbortSignal;
  /** Translates an address that a Sentinel names. */
  translate(address: Address): Address;
  /** Connects to a Sentinel. */
  dial(address: Address, signal: AbortSignal): Promise<ServerClient>;
}

/** The Sentinels of one master. */
export class Sentinels {
  readonly #setup: SentinelsSetup;
  /** The connections for questions. */
  readonly #dials: Map<string, Promise<ServerClient>> = new Map();
  readonly #followed: Set<string> = new Set();
  #discovered: readonly Address[] = [];
  /** The Sentinel that is asked first: the last to announce a master or to answer. Others learn of a failover later. */
  #preferred: Address | undefined;
  /** Counts the announcements. An answer from before the last one may be outdated. */
  #announcements = 0;
  /** Present while a failover is under way. */
  #failover: PromiseWithResolvers<void> | undefined;
  /** The master of the main connection. */
  #used: { readonly address: Address; leave(cause: Error): void } | undefined;
  #polling = false;
  readonly #warned: Once = new Once();

  constructor(setup: SentinelsSetup) {
    this.#setup = setup;
  }

  /**
   * Returns the address of the master. During a failover it waits for the new one.
   *
   * @param leave Called when this master must get no more writes. Only the main connection gives it.
   * @throws {SentinelError} when no Sentinel names a master.
   */
  async master(signal: AbortSignal, leave?: (cause: Error) => void): Promise<Address> {
    for (;;) {
      if (this.#failover !== undefined) await firstOf(this.#failover.promise, signal);
      const address = await this.#ask(signal);
      if (address === undefined) continue;
      if (leave === undefined) return address;
      this.#used = { address, leave };
      if (!this.#polling) void this.#poll();
      void this.#discover();
      return address;
    }
  }

  /** Returns undefined when an announcement has overtaken the answer. */
  async #ask(signal: AbortSignal): Promise<Address | undefined> {
    const { name, context: { clock }, translate } = this.#setup;
    const announcements = this.#announcements;
    const ask = async (sentinel: Address): Promise<[sentinel: Address, master: Address]> => {
      try {
        const reply = await this.#call(sentinel, "GET-MASTER-ADDR-BY-NAME");
        if (!Array.isArray(reply)) {
          throw new Error(`it knows no master '${name}'; check 'clientOptions.name'`);
        }
        return [
          sentinel,
          translate({ host: replyText(reply[0]), port: Number(replyText(reply[1])) }),
        ];
      } catch (cause) {
        throw new SentinelError(sentinel, cause);
      }
    };
    const [sentinel, master] = await firstAnswer(this.#all(), ask, clock, signal);
    if (announcements !== this.#announcements) return undefined;
    this.#preferred = sentinel;
    return master;
  }

  #all(): Address[] {
    return distinct([this.#preferred ?? [], this.#setup.seeds, this.#discovered].flat());
  }

  async #call(sentinel: Address, question: string): Promise<RedisReply> {
    const key = addressText(sentinel);
    let dial = this.#dials.get(key);
    if (dial === undefined) {
      this.#dials.set(key, dial = this.#dial(sentinel));
      void dial.then((client) => client.untilEnded(), () => {}).then(() => this.#dials.delete(key));
    }
    const client = await dial;
    return await client.call(["SENTINEL", question, this.#setup.name]).catch((error) => {
      if (!isAnswer(error)) void client.close();
      throw error;
    });
  }

  #dial(sentinel: Address): Promise<ServerClient> {
    const { context: { clock }, closed, dial } = this.#setup;
    const late = (): Error => new Error(`no answer within ${SENTINEL_TIMEOUT_MS} ms`);
    return withTimeout(SENTINEL_TIMEOUT_MS, clock, closed, (over) => dial(sentinel, over), late);
  }

  /** Any Sentinel may lead a failover, also one that the user has not named. */
  async #discover(): Promise<void> {
    const { discovers, translate } = this.#setup;
    this.#followAll();
    if (!discovers) return;
    const reply = await this.#call(this.#preferred!, "SENTINELS").catch(() => null);
    if (!Array.isArray(reply)) return;
    this.#discovered = reply.map((fields: readonly RedisReply[]) => {
      const texts = fields.map(replyText);
      const field = (name: string): string => texts[texts.indexOf(name) + 1] ?? "";
      return translate({ host: field("ip"), port: Number(field("port")) });
    });
    this.#followAll();
  }

  async #poll(): Promise<void> {
    const { context: { clock }, closed, maxFollowed } = this.#setup;
    this.#polling = true;
    while (maxFollowed > 0) {
      await clock.sleep(POLL_INTERVAL_MS, closed);
      if (closed.aborted) return;
      this.#followAll();
      await this.#check();
    }
  }

  /** Leaves the master if the Sentinels name another. Without an answer it stays. */
  async #check(): Promise<void> {
    const used = this.#used;
    const master = await this.#ask(this.#setup.closed).catch(() => undefined);
    if (used === undefined || master === undefined) return;
    if (addressText(master) === addressText(used.address)) return;
    used.leave(new Error(`the Sentinels report another master, ${addressText(master)}`));
  }

  #followAll(): void {
    for (const sentinel of this.#all().slice(0, this.#setup.maxFollowed)) {
      if (!this.#followed.has(addressText(sentinel))) void this.#follow(sentinel);
    }
  }

  /** Listens to a Sentinel until its connection ends. The next poll connects again. */
  async #follow(sentinel: Address): Promise<void> {
    this.#followed.add(addressText(sentinel));
    const client = await this.#dial(sentinel).catch(() => undefined);
    try {
      await client?.subscribe(
        [BEGUN, ...SWITCHED, ...ABORTED],
        (channel, message) => this.#announced(sentinel, channel, message),
      );
      await client?.untilEnded();
    } catch (error) {
      await client?.close();
      // The Sentinel logs each refusal, so one is enough.
      if (isAnswer(error)) return this.#warn(sentinel, error);
    }
    this.#followed.delete(addressText(sentinel));
  }

  #announced(sentinel: Address, channel: string, message: string): void {
    const { name, context: { clock }, closed } = this.#setup;
    if (!message.startsWith(channel === "+switch-master" ? `${name} ` : `master ${name} `)) return;
    this.#announcements++;
    this.#failover?.resolve();
    this.#failover = undefined;
    if (channel === BEGUN) {
      const failover = this.#failover = Promise.withResolvers<void>();
      const over = firstOf(failover.promise, closed, () => {});
      void sleep(clock, FAILOVER_TIMEOUT_MS, over).then(() => {
        if (this.#failover === failover) this.#failover = undefined;
        failover.resolve();
      });
      this.#used?.leave(new Error(`a Sentinel has begun a failover of '${name}'`));
    } else if (SWITCHED.includes(channel)) {
      this.#preferred = sentinel;
      void this.#check();
    }
  }

  #warn(sentinel: Address, error: unknown): void {
    if (!this.#warned.first()) return;
    this.#setup.context.emit({
      type: "warning",
      code: "setting",
      message: `Cannot follow the failovers of the Sentinel at ${addressText(sentinel)}: ` +
        `${messageOf(error)}; a planned failover can erase the publishes of a few seconds until ` +
        "its user has +subscribe and allchannels",
    });
  }
}
