/**
 * Moves one batch of dead letters: publishes or restores each, and only then acknowledges it.
 * Contract: C186, C187, C194–C196.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { HEADER_REPLAY_BYPASS, isReplay } from "../core/headers.ts";
import { resetForRedrive } from "../core/splice.ts";
import { abortable } from "../transports/kit/time_outs.ts";
import type { Delivery, Outgoing } from "../transports/kit/transport.ts";
import type { ResolvedOptions } from "./options.ts";
import { plan } from "./plan.ts";
import type { RedriveItem } from "./result.ts";
import type { Source } from "./source.ts";

/** The result of one batch. */
export interface BatchResult {
  readonly items: readonly RedriveItem[];
  readonly unacknowledged: number;
  /** The first error of each step that failed. */
  readonly errors: readonly unknown[];
}

/** A delivery with its plan. */
interface Move {
  readonly delivery: Delivery;
  readonly item: RedriveItem;
  /** The replay marker; empty for none. */
  readonly marker: string;
}

/** Moves a batch and settles every delivery of it. It never rejects. */
export async function moveBatch(
  source: Source,
  deliveries: readonly Delivery[],
  options: ResolvedOptions,
  stop: AbortSignal,
): Promise<BatchResult> {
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
  const settle = async (some: readonly Delivery[], kind: "ack" | "return"): Promise<number> => {
    const results = await source.settle(some, kind);
    const failure = results.find((result) => typeof result !== "string");
    if (failure) errors.push(failure);
    return results.filter((result) => result !== "settled").length;
  };

  let moves: readonly Move[] = [];
  try {
    moves = await abortable(planBatch(source, deliveries, options), stop, () => stop.reason);
  } catch (error) {
    errors.push(error);
  }
  const targets = Map.groupBy(moves.filter(({ item }) => !item.skipped), ({ item }) => item.to);
  await Promise.all([...targets].map(([queue, group]) => write(queue, group.map(redriven))));
  const items = moves.map(({ delivery, item, marker }): RedriveItem =>
    written.has(delivery)
      ? { ...item, redriven: true, bypassed: marker !== "" }
      : { ...item, skipped: item.skipped ?? "publishFailed" }
  );
  const staying = moves.filter(({ delivery }) =>
    !written.has(delivery) && !source.lost.has(delivery)
  );
  await write(source.queue, staying.map(restored));
  const unacknowledged = await settle([...written], "ack");
  // On Kafka a return rewinds the partition. Contract: C195, K56.
  await settle(deliveries.filter((delivery) => !written.has(delivery)), "return");
  return { items, unacknowledged, errors };
}

/** Plans the deliveries that still belong to this run afterwards: another run may move the others. */
async function planBatch(
  { queue, transport, clock, lost }: Source,
  deliveries: readonly Delivery[],
  options: ResolvedOptions,
): Promise<Move[]> {
  // Contract: C191, C202.
  const mark = transport.capabilities.headers ? options.marker : undefined;
  const moves = await Promise.all(deliveries.map(async (delivery) => {
    const item = await plan(delivery, queue, options);
    const marker = mark && !item.skipped
      ? await mark({ ...item, queue: item.to }, clock.now())
      : "";
    return { delivery, item, marker };
  }));
  const nowMs = clock.now();
  if (deliveries.some(({ leaseUntilMs = Infinity }) => leaseUntilMs <= nowMs)) {
    throw new BabelQueueError(
      "lease_lost",
      "Cannot move a message: its lease has ended; use a faster 'select' or a longer lease",
    );
  }
  return moves.filter(({ delivery }) => !lost.has(delivery));
}

function redriven({ delivery: from, marker }: Move): Outgoing {
  const body = resetForRedrive(from.body);
  if (marker === "" && !isReplay(from.headers)) return { body, from };
  // The empty value removes a marker that another SDK copied into the record.
  return { body, from, headers: { [HEADER_REPLAY_BYPASS]: marker } };
}

function restored({ delivery: from }: Move): Outgoing {
  return { body: from.body, from, verbatim: true };
}
