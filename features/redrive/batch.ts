/**
 * Runs a _pass_: one walk over a queue, in batches, for `redrive` and for the operator commands in
 * `features/operations`. The caller decides whether each message is moved, is dropped, or stays.
 *
 * - A _receiving_ pass receives every message. A message that stays is _restored_: a verbatim copy
 *   is published to the end of the same queue. A short pass can avoid that by _holding_ such
 *   messages unacknowledged until it ends (see `head.ts`).
 * - An _in-place_ pass peeks, and removes only the messages that it moves or drops.
 *
 * A moved or restored message is acknowledged only after the broker has confirmed its copy, so a
 * crash can duplicate messages but cannot lose them. Contract: C186, C187, C194–C196.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { HEADER_REPLAY_BYPASS, isReplay } from "../../core/headers.ts";
import { resetForRedrive } from "../../core/splice.ts";
import { raceAbort, sleep } from "../../internal/util/timeouts.ts";
import type { Delivery, Outgoing } from "../../transports/kit/transport.ts";
import { Head, type HoldOptions } from "./head.ts";
import type { ResolvedOptions } from "./options.ts";
import type { RedriveItem } from "./result.ts";
import { PeekedDelivery, type Source } from "./source.ts";

/**
 * Maximum number of messages in a batch. It also bounds the duplicates after a crash, except when
 * `Head` restores the messages that it has held from several batches.
 */
export const MAX_BATCH_SIZE = 100;
/** With a `rate`, each second's messages are spread over this many batches. */
const BATCHES_PER_SECOND = 10;

/** Threshold of `isInPlaceTooCostly`. Each in-place removal must walk past the messages that stay. */
const MAX_SCATTERED_REMOVALS = 4_000;

/** An instruction to reset a dead letter and publish it to the queue `to`. */
export interface Move {
  readonly to: string;
  /** The dead letter's body before the reset. */
  readonly body: Uint8Array;
  /** The replay marker, a header that lets the handler skip its side effects. `""` for none. */
  readonly marker: string;
  /** On Kafka and Pulsar, sends the message to every group, not only the one where it failed. */
  readonly everyGroup?: boolean | undefined;
}

/** A delivery and what to do with it. Without an action, the message stays on its queue. */
export interface Step {
  readonly delivery: Delivery;
  readonly action?: Move | "drop";
}

/**
 * Runs just before a batch's moves are published. The function that it returns runs just after,
 * with the deliveries whose copy the broker has confirmed.
 */
export type BeforeMoves = (
  moves: readonly (Move & Step)[],
) => Promise<((sent: ReadonlySet<Delivery>) => Promise<void>) | undefined>;

export interface Pass<S extends Step> extends HoldOptions {
  /** Returns a step for each delivery. If it rejects, the whole batch is left unchanged. */
  decide(deliveries: readonly Delivery[]): Promise<readonly S[]>;
  /**
   * True if `decide` itself publishes messages. When `stop` aborts, the pass then waits for
   * `decide`, so that the originals are still removed. Otherwise the pass abandons `decide`,
   * because it may be waiting for a user's `select` filter that never returns.
   */
  readonly decideWrites?: boolean | undefined;
  readonly beforeMoves?: BeforeMoves | undefined;
  /** Maximum number of messages moved or dropped per second. */
  readonly rate: number;
  /** True for an in-place pass, false for a receiving pass. */
  readonly inPlace: boolean;
  /**
   * If true, the messages that stay keep their order. Once the pass has restored a message on an
   * ordered queue, it must also restore all the later ones, even beyond `max` or after the caller
   * stops iterating. On a long queue, the `shortPass` option can lift this requirement.
   */
  readonly keepsOrder?: boolean | undefined;
  readonly stop: AbortSignal;
}

export interface BatchResult<S extends Step> {
  readonly steps: readonly S[];
  /** The deliveries that were dropped, or whose target queue confirmed the copy. */
  readonly done: ReadonlySet<Delivery>;
  /** The number of deliveries whose acknowledgement failed or came too late. */
  readonly unacknowledged: number;
  /**
   * True if a moved message was already gone when an in-place pass tried to remove it. Peeking
   * takes no lease, so a concurrent run may be moving the same messages. The caller must then end
   * the pass, which limits the duplicates to one batch.
   */
  readonly contested: boolean;
  /** The first error of each operation that failed, such as a publish or an acknowledgement. */
  readonly errors: readonly unknown[];
}

/** Runs a pass. Yields each batch's result once its deliveries are settled, or held by `Head`. */
export async function* runPass<S extends Step>(
  source: Source,
  pass: Pass<S>,
): AsyncGenerator<BatchResult<S>> {
  const { max, rate, stop, inPlace, keepsOrder = false, shortPass } = pass;
  const batchSize = batchSizeOf(rate);
  const head = new Head(source, pass);
  let examinedCount = 0;
  let hasFailed = false;
  const expectedRemaining = (): number => (shortPass?.expected ?? max) - examinedCount;
  const batches = inPlace
    ? source.peekDeliveries(batchSize, max)
    : source.receiveBatches(batchSize, max, keepsOrder, expectedRemaining);
  try {
    for await (const deliveries of batches) {
      const startMs = source.clock.elapsed();
      const batch = await moveBatch(source, deliveries, pass, head);
      examinedCount += deliveries.length - head.passedOverCount;
      hasFailed ||= batch.errors.length > 0;
      let shouldContinue = false;
      try {
        yield batch;
        shouldContinue = examinedCount < max;
      } finally {
        // This also runs if the caller leaves its loop at the `yield`.
        if (!shouldContinue && keepsOrder && !hasFailed && head.mustRestoreRest) {
          // Stops `expectedRemaining` from limiting the size of the remaining batches.
          examinedCount = Infinity;
          await restoreAll(source, batches, pass, head);
        }
      }
      if (!shouldContinue && keepsOrder) return;
      // Wait between batches, so that the wait does not use up a batch's leases.
      await throttle(source, rate, batch.done.size, startMs, stop);
    }
  } finally {
    await head.end();
  }
}

/** Returns true if removing messages in place costs more than one receiving pass. */
export function isInPlaceTooCostly(removedCount: number, stayingCount: number): boolean {
  return removedCount > MAX_SCATTERED_REMOVALS && stayingCount > 2 * MAX_SCATTERED_REMOVALS;
}

export function leaveAll(deliveries: readonly Delivery[]): Promise<Step[]> {
  return Promise.resolve(deliveries.map((delivery) => ({ delivery })));
}

/** Restores the messages of all remaining batches, and throws at the first error. */
async function restoreAll(
  source: Source,
  batches: AsyncIterable<readonly Delivery[]>,
  pass: Pass<Step>,
  head: Head,
): Promise<void> {
  for await (const deliveries of batches) {
    const { errors } = await moveBatch(source, deliveries, { ...pass, decide: leaveAll }, head);
    if (errors.length > 0) throw errors[0];
  }
}

/** Returns the batch size for a rate in messages per second. */
export function batchSizeOf(rate: number): number {
  return Math.min(MAX_BATCH_SIZE, Math.ceil(rate / BATCHES_PER_SECOND));
}

/** Throttles to `rate` messages per second, given `count` messages processed since `startMs`. */
export async function throttle(
  { clock }: Source,
  rate: number,
  count: number,
  startMs: number,
  stop: AbortSignal,
): Promise<void> {
  const waitMs = startMs + 1_000 * count / rate - clock.elapsed();
  if (waitMs > 0) await sleep(clock, waitMs, stop);
}

/**
 * Creates the move for a dead letter whose target `plan` has chosen. The move gets a replay marker
 * only if the transport carries headers. Contract: C191, C202.
 */
export async function createMove(
  item: RedriveItem,
  body: Uint8Array,
  { transport, clock }: Source,
  options: ResolvedOptions,
): Promise<Move> {
  const createMarker = transport.capabilities.headers ? options.marker : undefined;
  const marker = createMarker ? await createMarker({ ...item, queue: item.to }, clock.now()) : "";
  return { to: item.to, body, marker, everyGroup: options.everyGroup };
}

/** Processes a batch and settles every delivery that `head` does not hold. Never rejects. */
async function moveBatch<S extends Step>(
  source: Source,
  deliveries: readonly Delivery[],
  pass: Pass<S>,
  head: Head,
): Promise<BatchResult<S>> {
  const errors: unknown[] = [];
  // The originals that may be acknowledged, because their copy is confirmed or they are dropped.
  const removable = new Set<Delivery>();
  const publishCopies = async (queue: string, messages: readonly Outgoing[]): Promise<void> => {
    if (messages.length === 0) return;
    const outcomes = await source.publish(queue, messages);
    outcomes.forEach(({ status }, index) => {
      if (status === "confirmed") removable.add(messages[index]!.from!);
    });
    const failure = outcomes.find((outcome) => outcome.status !== "confirmed");
    if (failure) errors.push(failure.error);
  };
  /** Settles deliveries, and returns any whose settlement failed or came too late. */
  const settle = async (
    entries: readonly Delivery[],
    kind: "ack" | "return",
  ): Promise<Delivery[]> => {
    const results = await source.settle(entries, kind);
    const failure = results.find((result) => typeof result !== "string");
    if (failure) errors.push(failure);
    return entries.filter((_, index) => results[index] !== "settled");
  };

  // `head` may pick messages that are at the broker's delivery limit, to be restored unexamined.
  const passedOver = head.recordBatch(deliveries);
  const examined = deliveries.filter((delivery) => !passedOver.includes(delivery));
  let toSettle = deliveries;
  let steps: readonly S[] = [];
  try {
    const decision = decideBatch(source, examined, pass);
    steps = await (pass.decideWrites ? decision : raceAbort(decision, pass.stop));
  } catch (error) {
    errors.push(error);
  }
  const moves = steps.flatMap(({ delivery, action }) =>
    typeof action === "object" ? [{ delivery, ...action }] : []
  );
  const afterMoves = moves.length === 0
    ? undefined
    : await pass.beforeMoves?.(moves).catch((error) => void errors.push(error));
  const movesByTarget = Map.groupBy(moves, ({ to }) => to);
  await Promise.all(
    [...movesByTarget].map(([queue, group]) => publishCopies(queue, group.map(toRedrivenCopy))),
  );
  const moved = new Set(removable);
  await afterMoves?.(moved).catch((error) => errors.push(error));
  const dropped = steps.filter(({ action }) => action === "drop").map(({ delivery }) => delivery);
  for (const delivery of dropped) removable.add(delivery);
  if (!pass.inPlace) {
    const staying = steps.map(({ delivery }) => delivery)
      .filter((delivery) => !removable.has(delivery) && !source.lost.has(delivery));
    const toRestore = await head.holdOrRestore(staying, passedOver).catch((error) => {
      errors.push(error);
      return [];
    });
    await publishCopies(source.queue, toRestore.map(toVerbatimCopy));
    // When `head` stops holding, it also hands back the deliveries of earlier batches.
    const fromEarlierBatches = toRestore.filter((delivery) => !deliveries.includes(delivery));
    toSettle = [...fromEarlierBatches, ...deliveries.filter((delivery) => !head.holds(delivery))];
  }
  const unacknowledged = await settle(
    toSettle.filter((delivery) => removable.has(delivery)),
    "ack",
  );
  // Requeue the rest. On Kafka, this rewinds the partition to the first unacknowledged record.
  // Contract: C195, K56.
  await settle(toSettle.filter((delivery) => !removable.has(delivery)), "return");
  const contested = pass.inPlace && errors.length === 0 &&
    unacknowledged.some((delivery) => moved.has(delivery));
  const done = new Set([
    ...moved,
    ...dropped.filter((delivery) => !unacknowledged.includes(delivery)),
  ]);
  return { steps, done, unacknowledged: unacknowledged.length, contested, errors };
}

/**
 * Calls `decide`, and omits the deliveries that were lost meanwhile, because another run may now
 * be moving them. Throws `lease_lost` if a lease has expired.
 */
async function decideBatch<S extends Step>(
  { clock, lost }: Source,
  deliveries: readonly Delivery[],
  pass: Pass<S>,
): Promise<S[]> {
  const steps = await pass.decide(deliveries);
  const nowMs = clock.now();
  if (deliveries.some(({ leaseUntilMs = Infinity }) => leaseUntilMs <= nowMs)) {
    throw new BabelQueueError(
      "lease_lost",
      "Cannot move a message: its lease expired; use a faster 'select' or a longer lease",
    );
  }
  return steps.filter(({ delivery }) => !lost.has(delivery));
}

function toRedrivenCopy({ delivery: from, marker, body, everyGroup }: Move & Step): Outgoing {
  return {
    body: resetForRedrive(body),
    from,
    ...(everyGroup && { everyGroup }),
    // The transport can copy the key only from a message that it has delivered, not a peeked one.
    ...(from instanceof PeekedDelivery && from.key !== null && { key: from.key }),
    // An empty value clears a marker that another SDK copied into the dead letter.
    ...((marker !== "" || isReplay(from.headers)) &&
      { headers: { [HEADER_REPLAY_BYPASS]: marker } }),
  };
}

function toVerbatimCopy(from: Delivery): Outgoing {
  return { body: from.body, from, verbatim: true };
}
