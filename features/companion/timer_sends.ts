/**
 * Sends _timers_ (delayed messages in the companion) before they are due, for the operator tools in
 * `features/operations/`. Each change names the version of the timer that was read, so it never
 * affects a timer that has been replaced in the meantime.
 *
 * @module
 */

import type { Outgoing, PublishOutcome } from "../../transports/kit/transport.ts";
import type { Link } from "./link.ts";
import type { CompanionStore } from "./store/store.ts";
import { type ListedTimer, MAX_TIMERS_PER_PAGE } from "./timer_changes.ts";
import { beginRelease, type ClaimedTimer } from "./timers/begin_release.ts";
import { asSent } from "./timers/sent_timers.ts";
import { decodeTimer } from "./timers/timer.ts";

/** Publishes to the broker. It reports failures as outcomes, and never rejects. */
type Publish = (queue: string, messages: readonly Outgoing[]) => Promise<readonly PublishOutcome[]>;

/** If the operator's process dies during a send, workers take over its timers after this time. */
const LEASE_MS = 30_000;
/** The bounds of a claim, which leave room for a whole batch of listed timers. */
const CLAIM_LIMITS = { max: 2 * MAX_TIMERS_PER_PAGE, maxBytes: 2 ** 30 };

/**
 * Sends timers to the broker now, and returns an error for each that stays in the store. All must
 * be readable and have the same target.
 *
 * The timers are claimed first, so that `cancel` cannot wrongly report success, and so that workers
 * take over after a crash.
 */
export async function sendTimers(
  link: Link,
  timers: readonly ListedTimer[],
  publish: Publish,
): Promise<Error[]> {
  const { calls, host: { clock, transport } } = link;
  const listed = timers.map(({ record }) => ({ stored: record, timer: decodeTimer(record.data) }));
  const nowMs = Math.floor(clock.now());
  const toSend = await calls.call(
    "claim timers",
    (store, signal) => claimForSending(store, listed, nowMs, signal),
  );
  if (toSend.length === 0) return [];
  const outcomes = await publish(timers[0]!.target, toSend.map(({ timer }) => timer.message));
  // A timer with an uncertain outcome stays claimed, so a worker sends it when the lease expires.
  const { confirmed, failed } = Object.groupBy(
    toSend.map(({ stored }) => stored),
    (_, index) => outcomes[index]!.status,
  );
  if (confirmed) {
    const sent = confirmed.map((record) => asSent(record, transport));
    await calls.call("remove released timers", (store, signal) => store.remove(sent, signal));
    link.counts.forget();
  }
  if (failed) {
    // Restore the due times and clear the claims, so that these timers can be cancelled again.
    const swaps = failed.map((record) => ({ expected: record, timers: [record] }));
    await calls.call("store a timer", (store, signal) => store.swap(swaps, signal, true));
  }
  return outcomes.flatMap((outcome) => "error" in outcome ? [outcome.error] : []);
}

/**
 * Claims particular timers of one queue, and returns those that this process must send.
 *
 * The store claims by due time and not by id, so this sets the timers' due time to 0 and claims
 * what is due at time 0. That leaves the queue's other timers alone.
 */
async function claimForSending(
  store: CompanionStore,
  wanted: readonly ClaimedTimer[],
  nowMs: number,
  signal: AbortSignal,
): Promise<ClaimedTimer[]> {
  const records = wanted.map(({ stored }) => stored);
  await store.postpone(records, 0, signal);
  const claim = { queues: [records[0]!.queue], nowMs: 0, ...CLAIM_LIMITS };
  const claimed = await store.claim({ ...claim, untilMs: nowMs + LEASE_MS }, signal);
  // A worker may have claimed some of the timers first, and will send those itself.
  const claimedVersions = new Map(claimed.timers.map(({ id, version }) => [id, version]));
  const own = wanted.filter(({ stored }) => claimedVersions.get(stored.id) === stored.version);
  // Like a worker, drop the outdated timers of cancelable messages, or send all if that fails.
  const { toSend, outdated } = await beginRelease(store, own, nowMs, signal)
    .catch(() => ({ toSend: own, outdated: [] }));
  if (outdated.length > 0) await store.remove(outdated.map(({ stored }) => stored), signal);
  return toSend;
}
