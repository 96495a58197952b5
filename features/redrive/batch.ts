/**
 * A pass over a queue in batches: it publishes or restores each message, and only then acknowledges it.
 * Contract: C186, C187, C194–C196.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { HEADER_REPLAY_BYPASS, isReplay } from "../../core/headers.ts";
import { resetForRedrive } from "../../core/splice.ts";
import { firstOf, sleep } from "../../internal/util/time_outs.ts";
import type { Delivery, Outgoing } from "../../transports/kit/transport.ts";
import { Head, type Staying } from "./head.ts";
import type { ResolvedOptions } from "./options.ts";
import type { RedriveItem } from "./result.ts";
import { InPlace, type Source } from "./source.ts";

/** Maximum number of messages in flight, and so of duplicates after a crash. */
export const MAX_BATCH_SIZE = 100;
/** Under a `rate`, the messages of one second are spread over so many batches. */
const BATCHES_A_SECOND = 10;

/** Each removal in place walks past the messages that stay, so beyond so many a pass receives instead. */
const MAX_SCATTERED = 4_000;

/** Publishes a record again, reset. */
export interface Move {
  readonly to: string;
  /** The record before its reset. */
  readonly body: Uint8Array;
  /** The replay marker; empty for none. */
  readonly marker: string;
  readonly everyGroup?: boolean | undefined;
}

/** A delivery with what happens to it. Without an action it stays on its queue. */
export interface Step {
  readonly delivery: Delivery;
  readonly action?: Move | "drop";
}

/** The settings of a pass. */
export interface Pass<S extends Step> extends Staying {
  /** Gives a step for each delivery. When it rejects, the batch stays as it is. */
  decide(deliveries: readonly Delivery[]): Promise<readonly S[]>;
  /**
   * True when `decide` sends messages itself. A stop then waits for it, so that their originals are
   * still removed. Otherwise it does not wait, because a user's `select` may never return.
   */
  readonly decideWrites?: boolean | undefined;
  /** Maximum number of actions a second. */
  readonly rate: number;
  /** True looks at the messages and removes single ones; false receives all, and restores those that stay. */
  readonly inPlace: boolean;
  /**
   * True keeps the order of the messages that stay. A pass that has restored one at the end of an ordered queue
   * then restores all the others behind it, also after `max` and when its reader has had enough, unless `few` spares it that.
   */
  readonly keepsOrder?: boolean | undefined;
  readonly stop: AbortSignal;
}

/** The result of one batch. */
export interface BatchResult<S extends Step> {
  readonly steps: readonly S[];
  /** The deliveries whose copy was confirmed, and those that were dropped. */
  readonly done: ReadonlySet<Delivery>;
  readonly unacknowledged: number;
  /**
   * True when a moved message was gone before its removal. No lease keeps two runs in place apart, so the
   * second one must end its pass; it has then repeated one batch at most.
   */
  readonly contested: boolean;
  /** The first error of each step that failed. */
  readonly errors: readonly unknown[];
}

/** Yields the result of each batch, when all its deliveries are settled. */
export async function* batchesOf<S extends Step>(
  source: Source,
  pass: Pass<S>,
): AsyncGenerator<BatchResult<S>> {
  const { max, rate, stop, inPlace, keepsOrder = false, few } = pass;
  const size = batchSizeOf(rate);
  const head = new Head(source, pass);
  let [examined, failed] = [0, false];
  const wanted = (): number => (few?.expected ?? max) - examined;
  const batches = inPlace
    ? source.inPlace(size, max)
    : source.batches(size, max, keepsOrder, wanted);
  try {
    for await (const deliveries of batches) {
      const startMs = source.clock.elapsed();
      const batch = await moveBatch(source, deliveries, pass, head);
      examined += deliveries.length - head.passed;
      failed ||= batch.errors.length > 0;
      let goesOn = false;
      try {
        yield batch;
        goesOn = examined < max;
      } finally {
        if (!goesOn && keepsOrder && !failed && head.needsRest) {
          examined = Infinity;
          await restoreAll(source, batches, pass, head);
        }
      }
      if (!goesOn && keepsOrder) return;
      // The run waits between two batches, when it has no lease.
      await keepRate(source, rate, batch.done.size, startMs, stop);
    }
  } finally {
    await head.end();
  }
}

/** Returns true when removing so many messages in place costs more than going through the queue once. */
export function isScattered(taken: number, staying: number): boolean {
  return taken > MAX_SCATTERED && staying > 2 * MAX_SCATTERED;
}

/** Decides that each delivery stays. */
export function leaveAll(deliveries: readonly Delivery[]): Promise<Step[]> {
  return Promise.resolve(deliveries.map((delivery) => ({ delivery })));
}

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

/** Returns the number of messages in a batch. */
export function batchSizeOf(rate: number): number {
  return Math.min(MAX_BATCH_SIZE, Math.ceil(rate / BATCHES_A_SECOND));
}

/** Waits for the rest of the time that `count` messages may take from `startMs` on. */
export async function keepRate(
  { clock }: Source,
  rate: number,
  count: number,
  startMs: number,
  stop: AbortSignal,
): Promise<void> {
  const waitMs = startMs + 1_000 * count / rate - clock.elapsed();
  if (waitMs > 0) await sleep(clock, waitMs, stop);
}

/** Makes the move of a planned item, with its marker where headers travel. Contract: C191, C202. */
export async function moveOf(
  item: RedriveItem,
  body: Uint8Array,
  { transport, clock }: Source,
  options: ResolvedOptions,
): Promise<Move> {
  const mark = transport.capabilities.headers ? options.marker : undefined;
  const marker = mark ? await mark({ ...item, queue: item.to }, clock.now()) : "";
  return { to: item.to, body, marker, everyGroup: options.everyGroup };
}

/** Moves a batch and settles every delivery of it that the head does not hold. It never rejects. */
async function moveBatch<S extends Step>(
  source: Source,
  deliveries: readonly Delivery[],
  pass: Pass<S>,
  head: Head,
): Promise<BatchResult<S>> {
  const errors: unknown[] = [];
  const written = new Set<Delivery>();
  const write = async (queue: string, messages: readonly Outgoing[]): Promise<void> => {
    if (messages.length === 0) return;
    const outcomes = await source.publish(queue, messages);
    outcomes.forEach(({ status }, at) =>
      status === "confirmed" && written.add(messages[at]!.from!)
    );
    const failure = outcomes.find((outcome) => outcome.status !== "confirmed");
    if (failure) errors.push(failure.error);
  };
  /** Returns the deliveries that are not settled afterwards. */
  const settle = async (some: readonly Delivery[], kind: "ack" | "return"): Promise<Delivery[]> => {
    const results = await source.settle(some, kind);
    const failure = results.find((result) => typeof result !== "string");
    if (failure) errors.push(failure);
    return some.filter((_, at) => results[at] !== "settled");
  };

  const passed = head.came(deliveries);
  const examined = deliveries.filter((one) => !passed.includes(one));
  let open = deliveries;
  let steps: readonly S[] = [];
  try {
    const deciding = decideBatch(source, examined, pass);
    steps = await (pass.decideWrites ? deciding : firstOf(deciding, pass.stop));
  } catch (error) {
    errors.push(error);
  }
  const moves = steps.flatMap(({ delivery, action }) =>
    typeof action === "object" ? [{ delivery, ...action }] : []
  );
  const targets = Map.groupBy(moves, ({ to }) => to);
  await Promise.all([...targets].map(([queue, group]) => write(queue, group.map(redriven))));
  const moved = new Set(written);
  const dropped = steps.filter(({ action }) => action === "drop").map(({ delivery }) => delivery);
  for (const delivery of dropped) written.add(delivery);
  if (!pass.inPlace) {
    const staying = steps.map(({ delivery }) => delivery)
      .filter((one) => !written.has(one) && !source.lost.has(one));
    const going = await head.keep(staying, passed).catch((error) => (errors.push(error), []));
    await write(source.queue, going.map(restored));
    const earlier = going.filter((one) => !deliveries.includes(one));
    open = [...earlier, ...deliveries.filter((one) => !head.holds(one))];
  }
  const unacknowledged = await settle(open.filter((one) => written.has(one)), "ack");
  // On Kafka a return rewinds the partition. Contract: C195, K56.
  await settle(open.filter((one) => !written.has(one)), "return");
  const contested = pass.inPlace && errors.length === 0 &&
    unacknowledged.some((delivery) => moved.has(delivery));
  const done = new Set([...moved, ...dropped.filter((one) => !unacknowledged.includes(one))]);
  return { steps, done, unacknowledged: unacknowledged.length, contested, errors };
}

/** Decides on the deliveries that still belong to this run afterwards: another run may move the others. */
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
      "Cannot move a message: its lease has ended; use a faster 'select' or a longer lease",
    );
  }
  return steps.filter(({ delivery }) => !lost.has(delivery));
}

function redriven({ delivery: from, marker, body, everyGroup }: Move & Step): Outgoing {
  return {
    body: resetForRedrive(body),
    from,
    ...(everyGroup && { everyGroup }),
    // The transport knows the key only of a message that it has delivered.
    ...(from instanceof InPlace && from.key !== null && { key: from.key }),
    // The empty value removes a marker that another SDK copied into the record.
    ...((marker !== "" || isReplay(from.headers)) &&
      { headers: { [HEADER_REPLAY_BYPASS]: marker } }),
  };
}

function restored(from: Delivery): Outgoing {
  return { body: from.body, from, verbatim: true };
}
