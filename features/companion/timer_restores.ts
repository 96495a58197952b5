/**
 * Stores exported _timers_ (delayed messages in the companion) again, for an operator's import.
 *
 * @module
 */

import { uuid } from "../../core/uuid.ts";
import type { Link } from "./link.ts";
import type { StoredTimer } from "./store/store.ts";
import { encodeTimer, type Timer } from "./timers/timer.ts";
import { identityOf } from "./timers/versions.ts";

/** What determines an exported timer's id and queue in the store. */
interface TimerIdentity {
  readonly queue: string;
  readonly messageId: string;
  readonly cancelable: boolean;
}

/** The limit of `CompanionStore.find`. */
export const MAX_IDS_PER_FIND = 500;

/**
 * Stores exported timers again, byte for byte. If the store already has a timer with the same id,
 * that timer is newer and is kept.
 *
 * @returns For each timer, its id in the store, or undefined if an existing timer was kept.
 */
export async function restoreTimers(
  { calls, counts, names, host }: Link,
  timers: readonly (Timer & TimerIdentity & { readonly isRetry: boolean })[],
): Promise<(string | undefined)[]> {
  const ids: string[] = [];
  const records = new Map<string, StoredTimer>();
  const versionPrefix = uuid().replaceAll("-", "");
  for (
    const [index, { queue, dueAtMs, message, messageId, cancelable, isRetry }] of timers.entries()
  ) {
    host.transport.forCompanion?.checkName?.(queue);
    // Timers with the same due time are released in id order, so the padded index keeps the order.
    const version = versionPrefix + `${index}`.padStart(4, "0");
    const id = cancelable && messageId ? names.timerOf(messageId) : version;
    const data = encodeTimer({
      queue,
      dueAtMs,
      message: { ...message, timer: { ...message.timer, writeId: version } },
      messageVersion: identityOf(message.body)?.version,
      retryOf: isRetry ? names.timerOf(messageId) : undefined,
    });
    ids.push(id);
    records.set(id, { id, version, queue: names.of(queue), dueAtMs, data });
  }
  const swaps = [...records.values()].map((record) => ({ expected: null, timers: [record] }));
  const wasStored = await calls.call("store a timer", (store, signal) => store.swap(swaps, signal));
  counts.forget();
  const storedIds = new Set([...records.keys()].filter((_, index) => wasStored[index]));
  return ids.map((id) => storedIds.has(id) ? id : undefined);
}

/**
 * Returns the timers that are _blocked_: they cannot be restored, because a timer on another queue
 * has their id. The id of a cancelable timer is unique in the whole store.
 */
export async function findBlockedTimers<T extends TimerIdentity>(
  link: Link,
  timers: readonly T[],
): Promise<T[]> {
  const { names } = link;
  const named = timers.filter(({ cancelable, messageId }) => cancelable && messageId !== "");
  const entries = await findEntries(link, named.map(({ messageId }) => names.timerOf(messageId)));
  return named.filter(({ queue }, index) => {
    const existing = entries[index];
    // A due timer of a fair queue waits in that queue's backlog, which has a name of its own.
    const ownNames = [names.of(queue), names.lineOf(queue)];
    return existing !== undefined && !ownNames.includes(existing.queue);
  });
}

/**
 * Returns the store's entry for each id, or undefined if it is absent or unreadable. Credentials
 * created only for imports may not be allowed to read, so a rejection does not count as an outage.
 */
export async function findEntries(
  { calls }: Link,
  ids: readonly string[],
): Promise<(Omit<StoredTimer, "dueAtMs"> | undefined)[]> {
  const entries: (Omit<StoredTimer, "dueAtMs"> | undefined)[] = [];
  for (let start = 0; start < ids.length; start += MAX_IDS_PER_FIND) {
    const page = ids.slice(start, start + MAX_IDS_PER_FIND);
    const found = await calls.call(
      "read timers",
      (store, signal) => store.find(page, signal).catch(() => page.map(() => undefined)),
    );
    entries.push(...found);
  }
  return entries;
}
