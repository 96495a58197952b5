/**
 * A worker's subscription, with the companion around it.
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

/** The time in which a broker delivers what was just released, in milliseconds. */
const ARRIVAL_MS = 1_000;

/** The parts of the companion that a subscription uses. */
export interface SubscriptionParts {
  readonly retries: Retries;
  /** Absent where the worker keeps no records, so that no count could end a crash loop. */
  readonly crashes: CrashCounts | undefined;
  /** Absent for a subscriber that is no worker. */
  readonly intake?: Intake | undefined;
  readonly receiving: AbortSignal;
  /** The due timers of a worker that ends at an empty queue. */
  readonly due: {
    release(): Promise<void>;
    /** Returns true when the queue has got timers since the last call. */
    wereReleased(): boolean;
    /** Returns the wait for the end of a release that is under way and has brought one of these. */
    removalOf(deliveries: readonly Delivery[]): Promise<unknown> | undefined;
  } | undefined;
}

/** Returns a subscription that stores a planned timer before it acknowledges the original. */
export function withCompanion(
  source: Subscription,
  { retries, crashes, intake, receiving, due }: SubscriptionParts,
): Subscription {
  async function receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    let deliveries = await (intake ?? source).receive(max, waitMs);
    if (due && deliveries.length === 0 && !receiving.aborted) {
      await due.release();
      if (due.wereReleased() && !receiving.aborted) {
        deliveries = await (intake ?? source).receive(max, Math.max(waitMs, ARRIVAL_MS));
      }
    } else due?.wereReleased();
    // A message can arrive before its release is confirmed. The next receive must not wait for it again.
    void due?.removalOf(deliveries)?.then(due.wereReleased);
    if (crashes && deliveries.some(({ redelivered }) => redelivered)) {
      await crashes.arrived(deliveries);
    }
    return deliveries;
  }

  function settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    const alone = crashes && batch.find(({ delivery }) => crashes.isAlone(delivery));
    if (alone) {
      // The next worker may get the message at once, and would take a counter that is still raised for a crash.
      const answers = crashes.ended(alone.delivery, alone.settlement)!.then(() => settle(batch));
      return batch.map(async (_, at) => await (await answers)[at]!);
    }
    intake?.onSettle(batch);
    const writes = batch.map(({ delivery, settlement }) => retries.write(delivery, settlement));
    const plain = batch.filter((_, at) => writes[at] === undefined);
    const answers = (plain.length > 0 ? source.settle(plain) : []).values();
    return batch.map(({ delivery, settlement }, at) => {
      const answer = writes[at]?.then(() => acknowledge(delivery)) ?? answers.next().value!;
      const counted = crashes?.ended(delivery, settlement);
      // A suspect starts when all settles are answered. Its crash must find the counters of the others lowered.
      return counted === undefined ? answer : answer.finally(() => counted);
    });
  }

  /** The originals whose timers were stored together share one call. */
  let unsent: {
    readonly batch: SettleEntry[];
    readonly answers: Promise<readonly Promise<SettleResult>[]>;
  } | undefined;
  async function acknowledge(delivery: Delivery): Promise<SettleResult> {
    unsent ??= { batch: [], answers: Promise.resolve().then(send) };
    const { batch, answers } = unsent;
    const at = batch.push({ delivery, settlement: { kind: "ack" } }) - 1;
    return await (await answers)[at]!;
  }
  function send(): readonly Promise<SettleResult>[] {
    const { batch } = unsent!;
    unsent = undefined;
    return source.settle(batch);
  }

  const own: Partial<Subscription> = {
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
  // The other members may change at any time, and may need their own `this`.
  return new Proxy({} as Subscription, {
    get(_, name: keyof Subscription): unknown {
      const member = Object.hasOwn(own, name) ? own[name] : source[name];
      return typeof member === "function" && !Object.hasOwn(own, name)
        ? member.bind(source)
        : member;
    },
  });
}
