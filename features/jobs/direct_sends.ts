/**
 * Sends the message of a job straight to the broker, where it can wake a serverless function or an
 * autoscaler.
 *
 * The caller has already stored the job's status record and a _fallback_: a timer, or scheduled
 * copy of the message, which workers send if it is still in the store when it is due. The broker's
 * answer decides what happens to the fallback:
 *
 * - Confirmed: it is removed, or the job would run twice. A failed removal is retried.
 * - Failed: it becomes due now, so that workers take over the delivery.
 * - Uncertain: it stays as it is. The job is not lost, but may run twice.
 *
 * The job is safe in each case, so the caller waits only briefly and gets no error.
 *
 * @module
 */

import { backOffMs, sleep } from "../../internal/util/timeouts.ts";
import type { ClientInternals, EncodedMessage } from "../../runtime/api/internals.ts";
import { CallBatcher } from "../companion/store/call_line.ts";
import type { StoredTimer, TimerVersion } from "../companion/store/store.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import { PendingFallbacks } from "./pending_fallbacks.ts";

/** The longest that `send` keeps its caller waiting. The work then continues in the background. */
const MAX_CALLER_WAIT_MS = 1_000;

/** Sends the job messages of one client, and cleans up their fallbacks. */
export class DirectSends {
  /** The unfinished sends and removals, which the client awaits when it closes. */
  readonly pendingFallbacks: PendingFallbacks;
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #removalBatcher: CallBatcher<TimerVersion, undefined>;
  /** The number of sends that are still running after `MAX_CALLER_WAIT_MS`. */
  #overdueSendCount = 0;

  constructor(client: ClientInternals, records: Records) {
    // `link` is the client's connection to the store. The tracker is kept there, so that all `Jobs`
    // of a client share it, and so that closing the connection waits for it.
    records.link.jobSpares ??= new PendingFallbacks(records.link.host);
    this.pendingFallbacks = records.link.jobSpares as PendingFallbacks;
    this.#client = client;
    this.#records = records;
    this.#removalBatcher = new CallBatcher<TimerVersion, undefined>(
      records.link.calls,
      records.clock,
      {
        call: async (timers) => {
          await records.call("remove jobs", (store, signal) => store.remove(timers, signal));
          // The batcher expects a list of answers, and a removal has none.
          return [];
        },
      },
    );
  }

  /**
   * Returns true while a send is overdue or the connection is lost. The publisher then leaves new
   * jobs to timers.
   */
  checkBrokerDown(): boolean {
    return this.#overdueSendCount > 0 || this.#client.hasLostConnection();
  }

  /** Sends a message whose record (`storedJob`) and fallback are stored. It never rejects. */
  async send(
    message: EncodedMessage,
    storedJob: VersionedRecord,
    fallback: StoredTimer,
    timeoutMs: number,
  ): Promise<void> {
    const sending = this.#sendAndSettleFallback(message, storedJob, fallback, timeoutMs);
    this.pendingFallbacks.track(sending);
    // The sleep ends early, with true, when `sending` resolves.
    const finishedInTime = await sleep(this.#records.clock, MAX_CALLER_WAIT_MS, sending);
    if (finishedInTime) return;
    this.#overdueSendCount++;
    void sending.then(() => this.#overdueSendCount--);
  }

  /** Returns false if the job may run twice: the broker may have it, and the fallback remains. */
  async #sendAndSettleFallback(
    message: EncodedMessage,
    storedJob: VersionedRecord,
    fallback: StoredTimer,
    timeoutMs: number,
  ): Promise<boolean> {
    const [result] = await this.#client.sendEncoded([message], { timeoutMs }).catch(() => []);
    if (result?.status === "confirmed") return await this.#removeWithRetries([fallback], 0);
    if (result?.status === "uncertain") return false;
    await this.#handOverToFallback(message.id, storedJob, fallback).catch(() => {});
    return true;
  }

  /** Makes the fallback due now. If that fails, it is still sent at its original time. */
  async #handOverToFallback(
    id: string,
    storedJob: VersionedRecord,
    fallback: StoredTimer,
  ): Promise<void> {
    const records = this.#records;
    const dueAtMs = records.now();
    await records.call(
      "store jobs",
      (store, signal) => store.postpone([fallback], dueAtMs, signal),
    );
    // The releaser is this client's loop that sends due timers. Wake it for the fallback.
    records.link.releaser.stored({ ...fallback, dueAtMs });
    records.link.releaser.watchIfUnserved?.(storedJob.record!.queue!, dueAtMs);
    // Write the timer's id into the job's record, so that a cancel can find and remove the timer.
    await records.replace(id, storedJob, {
      record: { ...storedJob.record!, timerId: fallback.id },
    });
  }

  /**
   * Removes fallbacks or job records, which the store also keeps as timers. It waits for the first
   * try only. If that fails, the retries continue in the background.
   */
  async remove(timers: readonly TimerVersion[]): Promise<void> {
    if (await this.#tryRemove(timers)) return;
    this.pendingFallbacks.track(this.#removeWithRetries(timers, 1));
  }

  /**
   * Tries with backoff until the timers are removed. When the client closes, it makes one last try
   * immediately, and returns false if that fails.
   */
  async #removeWithRetries(
    timers: readonly TimerVersion[],
    earlierFailures: number,
  ): Promise<boolean> {
    const { clock, link: { host: { closing } } } = this.#records;
    for (let failures = earlierFailures;; failures++) {
      if (failures > 0) {
        await sleep(clock, backOffMs(failures, this.#client.random(), 5_000), closing);
      }
      if (await this.#tryRemove(timers)) return true;
      if (closing.aborted) return false;
    }
  }

  #tryRemove(timers: readonly TimerVersion[]): Promise<boolean> {
    // Requests with the same `caller` object may be batched into one call of the store.
    const batchKey = {};
    return Promise.all(
      timers.map((timer) => this.#removalBatcher.submit(timer, { id: timer.id, caller: batchKey })),
    )
      .then(() => true, () => false);
  }
}
