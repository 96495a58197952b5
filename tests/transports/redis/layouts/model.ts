/**
 * Generates the inputs of `model_test.ts`, and defines what `play.ts` and the models share.
 *
 * A _history_ is a random sequence of steps on one queue. Two workers use this library, and an
 * optional _third worker_ behaves like another SDK.
 *
 * @module
 */

import * as fc from "fast-check";
import type { Delivery } from "@bq/core/transport";
import type { Fixture } from "../fixture.ts";

/** Seconds that a reservation lasts in a history. */
export const RETRY_AFTER = 10;

/** The ways in which a history can settle a delivery. */
export type SettlementKind = "ack" | "retry" | "return" | "deadLetter";

/**
 * One step of a history. `which` is an index into the worker's unsettled deliveries at the time
 * when the step runs.
 *
 * - `push` and `delay` publish a message, without or with a delay.
 * - `clock` moves one worker's clock `by` seconds, possibly backwards.
 * - `work` settles some deliveries, and reserves up to `max` messages.
 * - `extend` extends a lease.
 * - `twice` tries to acknowledge and extend a delivery that is already settled.
 * - `crash` makes a worker forget its unsettled deliveries.
 * - `stock` is an action of the third worker.
 */
export type Step =
  | { readonly do: "push"; readonly kind: "canonical" | "short" | "poison" | "again" }
  | { readonly do: "delay"; readonly delayMs: number }
  | { readonly do: "clock"; readonly worker: number; readonly by: number }
  | {
    readonly do: "work";
    readonly worker: number;
    readonly max: number;
    readonly settles: readonly SettleChoice[];
  }
  | { readonly do: "extend"; readonly worker: number; readonly which: number }
  | { readonly do: "twice"; readonly worker: number }
  | { readonly do: "crash"; readonly worker: number }
  | { readonly do: "stock"; readonly verb: "pop" | "ack" | "release"; readonly which: number };

/** Which of a worker's deliveries is settled, and how. */
export interface SettleChoice {
  readonly which: number;
  readonly how: SettlementKind;
  readonly delayMs: number;
}

/** One history, from an empty queue. */
export interface History {
  readonly steps: readonly Step[];
  readonly migrationBatchSize: number;
  /** How far the second worker's clock is ahead, in seconds. */
  readonly skew: number;
}

const worker = fc.nat({ max: 1 });
const which = fc.nat({ max: 9 });
const choice = fc.record({
  which,
  how: fc.constantFrom<SettlementKind>("ack", "ack", "retry", "return", "deadLetter"),
  delayMs: fc.constantFrom(0, 0, 400, 3_000),
});

/** Generates histories. Those with a third worker contain no poison messages. */
export function histories(hasThirdWorker: boolean, hasDelays: boolean): fc.Arbitrary<History> {
  const kinds = hasThirdWorker
    ? fc.constantFrom("canonical", "short", "again")
    : fc.constantFrom("canonical", "canonical", "short", "poison", "again");
  const push = fc.record({ do: fc.constant("push"), kind: kinds });
  const step = fc.oneof(
    { weight: 4, arbitrary: push },
    ...(hasDelays
      ? [{
        weight: 2,
        arbitrary: fc.record({ do: fc.constant("delay"), delayMs: fc.nat({ max: 4_000 }) }),
      }]
      : []),
    {
      weight: 2,
      arbitrary: fc.record({
        do: fc.constant("clock"),
        worker,
        by: fc.constantFrom(0.4, 1, 3, RETRY_AFTER, 60, -1, -30),
      }),
    },
    {
      weight: 6,
      arbitrary: fc.record({
        do: fc.constant("work"),
        worker,
        max: fc.constantFrom(0, 1, 1, 2, 5),
        settles: fc.array(choice, { maxLength: 4 }),
      }),
    },
    { weight: 1, arbitrary: fc.record({ do: fc.constant("extend"), worker, which }) },
    { weight: 1, arbitrary: fc.record({ do: fc.constant("twice"), worker }) },
    { weight: 1, arbitrary: fc.record({ do: fc.constant("crash"), worker }) },
    ...(hasThirdWorker
      ? [{
        weight: 3,
        arbitrary: fc.record({
          do: fc.constant("stock"),
          verb: fc.constantFrom("pop", "pop", "ack", "release"),
          which,
        }),
      }]
      : []),
  ) as fc.Arbitrary<Step>;
  return fc.record({
    steps: fc.array(step, { minLength: 1, maxLength: 40, size: "max" }),
    migrationBatchSize: fc.constantFrom(-1, -1, -1, 1, 2),
    skew: fc.constantFrom(0, 0, -60, 60),
  });
}

/** An unsettled delivery. */
export interface ReservedDelivery {
  readonly delivery: Delivery;
  /** The sorted-set member that records its reservation. */
  readonly member: string;
}

/** A worker of a history. */
export interface WorkerState {
  readonly fixture: Fixture;
  reserved: ReservedDelivery[];
  /** The delivery that this worker settled most recently. */
  lastSettled: Delivery | undefined;
}

/** Creates and records the bodies of a history. */
export class Bodies {
  readonly pushed: string[] = [];

  /** Returns the next body. The kind `again` repeats an earlier body, if there is one. */
  next(kind: "canonical" | "short" | "poison" | "again"): string {
    const number = this.pushed.length;
    const body = kind === "again" && number > 0
      ? this.pushed[number >> 1]!
      : kind === "poison"
      ? `not json ${number}`
      : kind === "short"
      // `attempts` is not the last field, so the zset script must increment it with cjson.
      ? `{"attempts":0,"job":"urn:a:b:m${number}"}`
      : `{"job":"urn:a:b:m${number}","data":{"n":${number}},"attempts":0}`;
    this.pushed.push(body);
    return body;
  }
}

/** Returns true when the zset script cannot increment a body's `attempts`. */
export function isPoison(body: string): boolean {
  return body.startsWith("not json");
}

/** Returns a value that identifies a message, whatever its `attempts`. */
export function identityOf(body: string): string {
  return isPoison(body) ? body : JSON.parse(body).job;
}

/** Returns the number of deliveries that a body records. */
export function attemptsOf(body: string): number {
  return JSON.parse(body).attempts;
}
