/**
 * Wraps a worker's subscription to the broker, so that the companion can take part in receiving and
 * settling without the worker's knowledge. `Link.subscribe` creates the wrapper, which:
 *
 * - receives through the `Intake`, which serves fair queues;
 * - stores a retry as a _timer_ (a delayed message in the companion) if `Retries` has planned that,
 *   and only then acknowledges the original;
 * - keeps the `CrashCounts` of redelivered messages;
 * - sends due timers to the broker before an `untilEmpty` worker concludes that its queue is empty.
 *
 * @module
 */

import { promiseOf } from "../../internal/util/time_outs.ts";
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

/** The parts of the companion that a subscription uses. */
export interface SubscriptionParts {
  readonly retries: Retries;
  /** Absent if the worker writes no dead letters, because a count could not stop a crash loop. */
  readonly crashes: CrashCounts | undefined;
  /** Absent if the subscriber is not a worker. */
  readonly intake?: Intake | undefined;
  readonly receiving: AbortSignal;
  /** Access to the queue's due timers. Present only if the worker stops at an empty queue. */
  readonly due: {
    release(): Promise<void>;
    /** Returns true if timers were released to the queue since the last call, and resets that. */
    wereReleased(): boolean;
    /** Waits briefly for the release in progress that sent one of these deliveries, if any. */
    removalOf(deliveries: readonly Delivery[]): Promise<unknown> | undefined;
  } | undefined;
}

/** Returns `source` with the companion's behaviour added. */
export function withCompanion(
  source: Subscription,
  { retries, crashes, intake, receiving, due }: SubscriptionParts,
): Subscription {
  async function receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    let deliveries = await (intake ?? source).receive(max, waitMs);
    if (due && deliveries.length === 0 && !receiving.aborted) {
      await due.release();
      if (due.wereReleased() && !receiving.aborted) {
        deliveries = await (intake ?? source).receive(max, Math.max(waitMs, ARRIVAL_TIMEOUT_MS));
      }
    } else due?.wereReleased();
    // A message can arrive before the confirmation of its release sets the `wereReleased` flag.
    // Reset the flag afterwards, or the next empty receive would wait for the same message again.
    void due?.removalOf(deliveries)?.then(due.wereReleased);
    if (crashes && deliveries.some(({ redelivered }) => redelivered)) {
      await crashes.arrived(deliveries);
    }
    return deliveries;
  }

  function settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    const isolated = crashes && batch.find(({ delivery }) => crashes.isAlone(delivery));
    if (isolated) {
      // This message ran alone as a crash suspect. Lower its counter before the settle, because the
      // next worker may get the message immediately, and would read a raised counter as a crash.
      const results = crashes.ended(isolated.delivery, isolated.settlement)!.then(() =>
        settle(batch)
      );
      return batch.map(async (_, index) => await (await results)[index]!);
    }
    intake?.onSettle(batch);
    const copyWrites = batch.map(({ delivery, settlement }) => retries.write(delivery, settlement));
    const withoutCopy = batch.filter((_, index) => copyWrites[index] === undefined);
    const brokerResults = (withoutCopy.length > 0 ? source.settle(withoutCopy) : []).values();
    return batch.map(({ delivery, settlement }, index) => {
      const result = copyWrites[index]?.then(() => acknowledge(delivery)) ??
        brokerResults.next().value!;
      const counterUpdate = crashes?.ended(delivery, settlement);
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
    const index = batch.push({ delivery, settlement: { kind: "ack" } }) - 1;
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
      await crashes?.runsAlone(delivery, isAlone);
    },
    ...(intake && source.resize && { resize: (window) => intake.resize(window) }),
    async close(options): Promise<void> {
      await intake?.close(options?.signal);
      await promiseOf(() => source.close(options)).finally(() => crashes?.close());
    },
  };
  // Use a proxy, because the source's other members may change at any time, and may need their own
  // `this`.
  return new Proxy({} as Subscription, {
    get(_, name: keyof Subscription): unknown {
      const member = Object.hasOwn(overrides, name) ? overrides[name] : source[name];
      return typeof member === "function" && !Object.hasOwn(overrides, name)
        ? member.bind(source)
        : member;
    },
  });
}
