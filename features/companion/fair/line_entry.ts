/**
 * Builds the entries that `Line.add` stores. An entry has one of three kinds of id:
 *
 * - A cancelable message _keeps_ its timer id where possible, so that `cancel` finds it.
 * - Otherwise, a capped key's message gets an _ordered_ id, for its shelf (`shelf_format.ts`).
 * - Any other has its version as its id.
 *
 * @module
 */

import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import type { Names } from "../store/names.ts";
import type { StoredTimer } from "../store/store.ts";
import { copyOfDelivery } from "../timers/timer.ts";
import type { TimerWriter } from "../timers/timer_writer.ts";
import type { Rounds } from "./rounds.ts";
import { isOrderedId, orderedIdOf } from "./shelf_format.ts";

/** A message that is about to be stored in the line. */
export interface IncomingMessage {
  readonly delivery: Delivery;
  readonly key: string | undefined;
  /** True if the message has already waited in the line. */
  readonly goesToFront: boolean;
  /** True if the key has a cap, so that the entry may have to keep its order on a shelf. */
  readonly isCapped?: boolean;
  /**
   * Set by `Line.add` if another timer has this message's id, so that the next `add` uses a new id.
   */
  isIdTaken?: true;
}

/**
 * Builds the entries of one write, and reserves their rounds. The `due_at` in an entry's data is
 * the time of the move.
 */
export function createEntries(
  messages: readonly IncomingMessage[],
  { queue, name, rounds }: { queue: string; name: string; rounds: Rounds },
  parts: { host: CompanionHost; names: Names; writer: Pick<TimerWriter, "timerOf"> },
): { readonly entries: readonly StoredTimer[]; readonly hasKeptIds: boolean } {
  const { host: { clock, transport }, names, writer } = parts;
  const keptIds = new Set<string>();
  const entries: StoredTimer[] = [];
  for (const { delivery, key, goesToFront, isCapped, isIdTaken } of messages) {
    const message = copyOfDelivery(delivery, queue, transport.forCompanion);
    const timer = writer.timerOf(queue, message, clock.now(), { isCopy: true });
    const isCancelable = timer.id !== timer.version;
    // If a topic or address feeds several queues, a cancel would reach only one queue's copy.
    const keepsId = isCancelable && !isIdTaken && !keptIds.has(timer.id) &&
      names.servedBy(queue).length === 1;
    if (keepsId) keptIds.add(timer.id);
    const place = { nowMs: clock.now(), hasWaited: goesToFront, uniqueId: timer.version };
    // An ordered id is too long to be the version too.
    const newId = isCapped && !keepsId ? orderedIdOf(delivery.body, place) : timer.version;
    const dueAtMs = goesToFront ? rounds.head - 1 : rounds.reserveRound(key);
    entries.push({ ...timer, id: keepsId ? timer.id : newId, queue: name, dueAtMs });
  }
  return { entries, hasKeptIds: keptIds.size > 0 };
}

/** Returns false for an entry that has kept its id, which another timer may have too. */
export function hasNewId({ id, version }: StoredTimer): boolean {
  return id === version || isOrderedId(id);
}
