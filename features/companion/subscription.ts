/**
 * Wraps a worker's subscription to the broker, so that the companion can take part in receiving and
 * settling without the worker's knowledge. `Link.subscribe` creates the wrapper, which:
 *
 * - receives through the `Intake`, which serves fair queues;
 * - stores a retry as a _timer_ (a delayed message in the companion) if `Retries` has planned that,
 *   and only then acknowledges the original;
 * - keeps the `CrashCounts` of redelivered messages, so that a _suspect_ (a message that may have
 *   crashed a worker) can be run alone;
 * - _releases_ due timers to the broker before an `untilEmpty` worker finds its queue empty.
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import type {
  Delivery,
  SettleEntry,
  SettleResult,
  Subscription,
} from "../../transports/kit/transport.ts";
import type { CrashCounts } from "./workers/crash_counts.ts";
import type { Intake } from "./fair/intake.ts";
import type { Retries } from "./timers/retries.ts";

/** The time to allow for the broker to deliver a timer that was just released to it. */
const ARRIVAL_TIMEOUT_MS = 1_000;

export interface SubscriptionParts {
  readonly retries: Retries;
  /** Absent if the worker writes no dead letters, because a count could not stop a crash loop. */
  readonly crashes: CrashCounts | undefined;
  /** Absent if the subscriber is not a worker. */
  readonly intake?: Intake | undefined;
  /** Aborts when the worker stops receiving. */
  readonly receiving: AbortSignal;
  /** Access to the queue's due timers. Present only if the worker stops at an empty queue. */
  readonly due: {
    release(): Promise<void>;
    /** Returns true if timers were released to the queue since the last call, and resets that. */
    wereReleased(): boolean;
    /** Waits briefly for the release in progress that sent one of these deliveries, if any. */
    waitForTimerRemoval(deliveries: readonly Delivery[]): Promise<unknown> | undefined;
  } | undefined;
}

export function withCompanion(
  source: Subscription,
  { retries, crashes: crashCounts, intake, receiving, due: dueTimers }: SubscriptionParts,
): Subscription {
  async function receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    let deliveries = await (intake ?? source).receive(max, waitMs);
    if (dueTimers && deliveries.length === 0 && !receiving.aborted) {
      await dueTimers.release();
      if (dueTimers.wereReleased() && !receiving.aborted) {
        deliveries = await (intake ?? source).receive(max, Math.max(waitMs, ARRIVAL_TIMEOUT_MS));
      }
    } else dueTimers?.wereReleased();
    // `wereReleased` is also called just to reset its flag, so that the next empty receive does not
    // wait for a message that has already arrived. A message can arrive before the confirmation of
    // its release sets the flag, so reset it again when that release has finished.
    void dueTimers?.waitForTimerRemoval(deliveries)?.then(dueTimers.wereReleased);
    if (crashCounts && deliveries.some(({ redelivered }) => redelivered)) {
      await crashCounts.arrived(deliveries);
    }
    return deliveries;
  }

  function settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    const suspect = crashCounts && batch.find(({ delivery }) => crashCounts.isAlone(delivery));
    if (suspect) {
      // This message ran alone as a crash suspect. Lower its counter before the settle, because the
      // next worker may get the message immediately, and would read a raised counter as a crash.
      const results = crashCounts.ended(suspect.delivery, suspect.settlement)!.then(() =>
        settle(batch)
      );
      return batch.map(async (_, index) => await (await results)[index]!);
    }
    intake?.onSettle(batch);
    const writes = batch.map(({ delivery, settlement }) => retries.write(delivery, settlement));
    const withoutTimer = batch.filter((_, index) => writes[index] === undefined);
    const brokerResults = (withoutTimer.length > 0 ? source.settle(withoutTimer) : []).values();
    return batch.map(({ delivery, settlement }, index) => {
      const result = writes[index]?.then(() => acknowledge(delivery)) ??
        brokerResults.next().value!;
      const counterUpdate = crashCounts?.ended(delivery, settlement);
      // A suspect starts once all settles have finished. Include the counter update in the settle,
      // so that a crash of the suspect does not count against this message.
      return counterUpdate === undefined ? result : result.finally(() => counterUpdate);
    });
  }

  /** Acknowledgements collected for one microtask, so that retries stored together share a call. */
  let pendingAcks: {
    readonly batch: SettleEntry[];
    readonly answers: Promise<readonly Promise<SettleResult>[]>;
  } | undefined;
  async function acknowledge(delivery: Delivery): Promise<SettleResult> {
    pendingAcks ??= { batch: [], answers: Promise.resolve().then(flushAcks) };
    const { batch, answers } = pendingAcks;
    const index = batch.length;
    batch.push({ delivery, settlement: { kind: "ack" } });
    return await (await answers)[index]!;
  }
  function flushAcks(): readonly Promise<SettleResult>[] {
    const { batch } = pendingAcks!;
    pendingAcks = undefined;
    return source.settle(batch);
  }

  const overrides: Partial<Subscription> = {
    receive,
    settle,
    async runsAlone(delivery, isAlone = true): Promise<void> {
      if (isAlone) await intake?.flushHeld();
      await source.runsAlone?.(delivery, isAlone);
      await crashCounts?.setAlone(delivery, isAlone);
    },
    ...(intake && source.resize && { resize: (window) => intake.resize(window) }),
    async close(options): Promise<void> {
      await intake?.close(options?.signal);
      await callAsPromise(() => source.close(options)).finally(() => crashCounts?.close());
    },
  };
  // A copy of `source` would not do: its members may change at any time, and may need its `this`.
  return new Proxy({} as Subscription, {
    get(_, name: keyof Subscription): unknown {
      const member = Object.hasOwn(overrides, name) ? overrides[name] : source[name];
      return typeof member === "function" && !Object.hasOwn(overrides, name)
        ? member.bind(source)
        : member;
    },
  });
}
