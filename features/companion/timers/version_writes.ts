/**
 * Writes cancelable messages and their retries to the companion's store for `TimerWriter`.
 * `versions.ts` explains their _versions_, _series_ and _version counter_.
 *
 * A cancelable message waits as a _timer_ whose id is derived from `meta.id`, so that a new version
 * replaces it and a cancel removes it. Its retry should use that id too. But the id may be taken,
 * by the next version that the handler has published or by another consumer group's retry. So a
 * retry takes the first available of three ids:
 *
 * 1. The _main_ id, which is the message's.
 * 2. The _spare_ id, which is derived from the main id, so that a publish or cancel can find it.
 * 3. Its _own_ id, which is unique. It cannot be looked up, so only the counter can outdate it.
 *
 * A publisher simply overwrites the main id (`putNew`). A handler's write must not overwrite a
 * newer version that arrives concurrently. So `putFromHandlers` reads the _holders_ of the first
 * two ids, chooses a `WritePlan`, and applies it with compare-and-swap. If a holder has changed in
 * the meantime, it starts over.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isLine } from "../store/names.ts";
import type { CompanionStore, StoredTimer, TimerSwap } from "../store/store.ts";
import { decodeTimer, type Timer } from "./timer.ts";
import { originOf, outdatedAmong, outdating, rankOf, spareIdOf } from "./versions.ts";

/** Maximum number of ids that the store's `find` accepts. */
const MAX_IDS_PER_FIND = 500;

/** A timer to store. */
export interface VersionWrite {
  readonly timer: StoredTimer;
  /** The running version, if a handler is republishing its own message. */
  readonly parent?: string | undefined;
}

/** The context of one call to the store. */
export interface VersionCall {
  readonly store: CompanionStore;
  readonly nowMs: number;
  readonly signal: AbortSignal;
  /** See `CompanionStore.put`. */
  readonly evenIfFull?: boolean;
  /** Called for each retry that is dropped. */
  replaced(retry: Timer): void;
}

/** A stored timer. `held` is its decoded data, or undefined if that is unreadable. */
type Holder = Omit<StoredTimer, "dueAtMs"> & { readonly held: Timer | undefined };

/** The timers that currently have a message's main id and spare id. */
type Holders = readonly [main: Holder | undefined, spare: Holder | undefined];

/** What to do for one write, given its holders. */
interface WritePlan {
  /** The timers to write, and the holder to expect. If absent, nothing is written. */
  readonly swap?: TimerSwap;
  /** The retry that this plan drops, which may be the one that was to be written. */
  readonly replaces?: Timer | undefined;
}

/** Stores new timers. A cancelable message replaces its waiting version and its retries. */
export async function putNew(writes: readonly VersionWrite[], call: VersionCall): Promise<void> {
  const { store, nowMs, signal, evenIfFull } = call;
  const timers = [...new Map(writes.map(({ timer }) => [timer.id, timer])).values()];
  const cancelable = store.find ? timers.filter(({ id, version }) => id !== version) : [];
  if (cancelable.length === 0) return await store.put(timers, signal, evenIfFull);
  // The write may overwrite a waiting retry, which must be reported. So start a read first, but do
  // not await it, so that both take one round trip. It fails if the publisher has no read access.
  const reading = readHolders(cancelable, call).catch(() => []);
  await store.put(timers, signal, evenIfFull);
  const holdersByTimer = await reading;
  const retries: Holder[] = [];
  const changes = cancelable.flatMap(({ id, data }, index) => {
    const version = decodeTimer(data).messageVersion!;
    const holders: readonly (Holder | undefined)[] = holdersByTimer[index] ?? [];
    // With a connection pool, the write can overtake the read, which then finds the new version.
    // What the write replaced is then unknown, so assume that there are retries.
    const earlier = holders.filter((holder) =>
      originOf(holder?.held?.messageVersion ?? "") !== version
    );
    retries.push(...earlier.filter(isRetry));
    const mayHaveRetries = earlier.length < holders.length || earlier.some(isFromHandler);
    return mayHaveRetries ? outdating(id, version) : [];
  });
  if (changes.length === 0) return;
  // The new timers are stored by now, so a failure of these calls must not fail the publish.
  await Promise.allSettled([
    store.change(changes, nowMs, signal),
    retries.length > 0 && store.remove(retries, signal),
  ]);
  // An entry in a fair queue's backlog (its line) is stored as a retry even if it has never run.
  // Report such an entry only if it has had an attempt.
  for (const { held, queue } of retries) {
    if (!isLine(queue) || projectionOf(held!.message.body)?.attempts) call.replaced(held!);
  }
}

/** Stores what the handlers of cancelable messages produce: retries, and their next versions. */
export async function putFromHandlers(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  const { store, nowMs, signal, evenIfFull } = call;
  // Without compare-and-swap, a retry could overwrite a newer version, so each gets its own id.
  if (!store.swap || !store.find) {
    return await putNew(
      writes.map((write) => write.parent ? write : { timer: withOwnId(write.timer) }),
      call,
    );
  }
  const pending = new Map(writes.map((write) => [write, decodeTimer(write.timer.data)]));
  while (pending.size > 0) {
    signal.throwIfAborted();
    // Two writes to one id would expect the same holder, so each round takes only the first.
    const byId = Map.groupBy(pending.keys(), ({ timer }) => timer.id);
    const round = [...byId.values()].map(([first]) => first!);
    // A newer version may be released meanwhile, which sets the counter and then removes its timer.
    // Read the timers before the counters, so that at least one of the reads sees that version.
    const holders = await readHolders(round.map(({ timer }) => timer), call);
    const retries = round.flatMap((write) => write.parent ? [] : pending.get(write)!);
    const outdated = await outdatedAmong(store, retries, nowMs, signal);
    const plans = round.map((item, i) =>
      item.parent
        ? planSuccessor(item.timer, item.parent, holders[i]!, nowMs)
        : planRetry(item.timer, pending.get(item)!, holders[i]!, outdated.has(pending.get(item)!))
    );
    const swaps = plans.flatMap(({ swap }) => swap ?? []);
    const applied = (swaps.length > 0 ? await store.swap(swaps, signal, evenIfFull) : []).values();
    for (const [index, { swap, replaces }] of plans.entries()) {
      // Another writer has changed the holder since the read, so try again in the next round.
      if (swap && !applied.next().value) continue;
      pending.delete(round[index]!);
      if (replaces) call.replaced(replaces);
    }
  }
}

/** Returns a retry under each id that it may have in the store: main, spare and own. */
export function placesOf(retry: StoredTimer): StoredTimer[] {
  return [retry, { ...retry, id: spareIdOf(retry.id) }, withOwnId(retry)];
}

/**
 * Plans the write of the next version that a handler has published. It takes the main id, unless a
 * publisher's correction is waiting there. A retry that holds the main id moves to its own id if it
 * belongs to the same series, and is dropped otherwise.
 */
function planSuccessor(
  timer: StoredTimer,
  parent: string,
  [main]: Holders,
  nowMs: number,
): WritePlan {
  const swap = { expected: main ?? null, timers: [timer] };
  const waitingVersion = main?.held?.messageVersion;
  const isCorrected = waitingVersion !== undefined && !isFromHandler(main) &&
    waitingVersion !== originOf(parent);
  if (isCorrected) return {};
  if (!isRetry(main)) return { swap };
  const { held, ...stored } = main;
  const { messageVersion, dueAtMs } = held!;
  // A quick handler can run before the timer that delivered its message is removed. That retry has
  // already run, so overwrite it without a warning.
  if (messageVersion === parent && dueAtMs <= nowMs) return { swap };
  if (originOf(messageVersion!) !== originOf(parent)) return { swap, replaces: held };
  return { swap: { ...swap, timers: [timer, withOwnId({ ...stored, dueAtMs })] } };
}

/**
 * Plans the write of a retry. If its message has since been cancelled or corrected, the retry is
 * dropped. Otherwise it takes the first id that is free, or that holds a retry for the same
 * consumers with the same or an older version.
 */
function planRetry(
  timer: StoredTimer,
  retry: Timer,
  holders: Holders,
  isOutdated: boolean,
): WritePlan {
  const version = retry.messageVersion!;
  const [main] = holders;
  if (main !== undefined && main.held?.retryOf === undefined) {
    const waitingVersion = main.held?.messageVersion ?? "";
    // A quick handler can fail before the timer that delivered its message is removed. The retry
    // then replaces that timer.
    if (waitingVersion === version) return { swap: { expected: main, timers: [timer] } };
    isOutdated ||= originOf(waitingVersion) !== originOf(version);
  }
  if (isOutdated) return { replaces: retry };
  const candidates = placesOf(timer);
  for (const [index, holder] of holders.entries()) {
    const swap = { expected: holder ?? null, timers: [candidates[index]!] };
    if (holder === undefined) return { swap };
    const { held, queue } = holder;
    // Each failed group or subscription needs its own retry, so never replace another one's.
    if (!held?.retryOf || queue !== timer.queue) continue;
    if (held.message.timer?.copyFor !== retry.message.timer?.copyFor) continue;
    if (held.messageVersion === version) return { swap };
    if (rankOf(held.messageVersion!) < rankOf(version)) return { swap, replaces: held };
  }
  return { swap: { expected: null, timers: [withOwnId(timer)] } };
}

/** Reads the holders of each timer's main id and spare id. */
async function readHolders(
  timers: readonly StoredTimer[],
  { store, signal }: VersionCall,
): Promise<Holders[]> {
  const ids = timers.flatMap(({ id }) => [id, spareIdOf(id)]);
  const reads = Array.from(
    { length: Math.ceil(ids.length / MAX_IDS_PER_FIND) },
    (_, page) =>
      store.find!(ids.slice(page * MAX_IDS_PER_FIND, (page + 1) * MAX_IDS_PER_FIND), signal),
  );
  const holders = (await Promise.all(reads)).flat().map((stored) =>
    stored && { ...stored, held: orUndefined(() => decodeTimer(stored.data)) }
  );
  return timers.map((_, index) => [holders[2 * index], holders[2 * index + 1]]);
}

function isRetry(holder: Holder | undefined): holder is Holder {
  return holder?.held?.retryOf !== undefined;
}

/**
 * Returns true for a retry, or for a version that a handler has published. In either case, more
 * retries may be waiting under their own ids.
 */
function isFromHandler(holder: Holder | undefined): boolean {
  const version = holder?.held?.messageVersion ?? "";
  return isRetry(holder) || originOf(version) !== version;
}

function withOwnId(timer: StoredTimer): StoredTimer {
  return { ...timer, id: timer.version };
}
