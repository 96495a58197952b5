/**
 * Sends the message of a job straight to the broker, so that it wakes a function or a scaler. A spare timer is stored
 * first, and delivers the message if the broker is down or the publisher dies.
 *
 * @module
 */

import { backOffMs, sleep } from "../../internal/util/time_outs.ts";
import type { ClientInternals, EncodedMessage } from "../../runtime/api/internals.ts";
import { CallLine } from "../companion/store/call_line.ts";
import type { StoredTimer, TimerVersion } from "../companion/store/store.ts";
import type { Found, Records } from "./records.ts";
import { Spares } from "./spares.ts";

/** A publish waits so many milliseconds for the broker, and for the removal of the spare. Then it resolves, and its send goes on. */
const MAX_WAIT_MS = 1_000;

/** The direct sends of one client. */
export class DirectSends {
  readonly spares: Spares;
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #removals: CallLine<TimerVersion, undefined>;
  /** The number of sends that have outlasted their publish. */
  #overdue = 0;
  #wasConnected = false;

  constructor(client: ClientInternals, records: Records) {
    // A client can have several `Jobs`, and closes once.
    this.spares = (records.link.jobSpares ??= new Spares(records.link.host)) as Spares;
    this.#client = client;
    this.#records = records;
    this.#removals = new CallLine<TimerVersion, undefined>(records.link.calls, records.clock, {
      call: async (timers) => {
        await records.call("remove jobs", (store, signal) => store.remove(timers, signal));
        return [];
      },
    });
  }

  /** True while a send would only wait, so that a timer should take the message at once. */
  get isBrokerDown(): boolean {
    const isConnected = this.#client.connected();
    this.#wasConnected ||= isConnected;
    return this.#overdue > 0 || (this.#wasConnected && !isConnected);
  }

  /** Sends a message whose record and spare timer are stored. It never rejects. */
  async send(
    message: EncodedMessage,
    stored: Found,
    spare: StoredTimer,
    timeoutMs: number,
  ): Promise<void> {
    const sending = this.#sendAndTidy(message, stored, spare, timeoutMs);
    this.spares.track(sending);
    if (await sleep(this.#records.clock, MAX_WAIT_MS, sending)) return;
    this.#overdue++;
    void sending.then(() => this.#overdue--);
  }

  /** Returns false if the spare stays although the broker may have the message. */
  async #sendAndTidy(
    message: EncodedMessage,
    stored: Found,
    spare: StoredTimer,
    timeoutMs: number,
  ): Promise<boolean> {
    const [result] = await this.#client.sendEncoded([message], { timeoutMs }).catch(() => []);
    if (result?.status === "confirmed") return await this.#removeAgain([spare], 0);
    // The broker may have it, so its spare keeps its time.
    if (result?.status === "uncertain") return false;
    await this.#makeDue(message.id, stored, spare).catch(() => {});
    return true;
  }

  /** Lets the spare deliver its message now. The record names it, so that a cancel removes it. */
  async #makeDue(id: string, stored: Found, spare: StoredTimer): Promise<void> {
    const records = this.#records;
    const dueAtMs = records.now();
    await records.call("store jobs", (store, signal) => store.postpone([spare], dueAtMs, signal));
    records.link.releaser.stored({ ...spare, dueAtMs });
    await records.replace(id, stored, { record: { ...stored.record!, timerId: spare.id } });
  }

  /** Removes timers or records. After a failure it goes on in the background, because a spare would repeat its job. */
  async remove(timers: readonly TimerVersion[]): Promise<void> {
    if (await this.#hasRemoved(timers)) return;
    this.spares.track(this.#removeAgain(timers, 1));
  }

  /** A close ends the back-off for one last try. Returns false if that fails too. */
  async #removeAgain(timers: readonly TimerVersion[], earlierFailures: number): Promise<boolean> {
    const { clock, link: { host: { closing } } } = this.#records;
    for (let failures = earlierFailures;; failures++) {
      if (failures > 0) {
        await sleep(clock, backOffMs(failures, this.#client.random(), 5_000), closing);
      }
      if (await this.#hasRemoved(timers)) return true;
      if (closing.aborted) return false;
    }
  }

  #hasRemoved(timers: readonly TimerVersion[]): Promise<boolean> {
    const caller = {};
    return Promise.all(timers.map((timer) => this.#removals.ask(timer, { id: timer.id, caller })))
      .then(() => true, () => false);
  }
}
