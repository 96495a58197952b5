/**
 * Stores the versions of cancelable messages and their retries, by the rules of `versions.ts`.
 *
 * A cancelable message waits under its own id, so that a new version replaces it and a cancel removes it. Its retry
 * should wait there too. But the id may be taken: by the next version that the handler has published, or by the
 * retry of another group. So a retry has three places, and takes the first that it can:
 *
 * 1. The _main_ id, which is that of the message.
 * 2. The _spare_ id, which is derived from it. Whoever knows the message can still find the retry there.
 * 3. Its _own_ id, which nothing else takes. Nobody looks there, so only the counter of `versions.ts` can outdate
 *    it.
 *
 * A publisher simply overwrites the main id (`putNew`). What comes from a handler must not overwrite a newer version
 * that arrives at the same moment. So `putFromHandlers` reads the first two places, chooses a `Step`, and writes
 * only if the chosen place is unchanged. Otherwise it reads again.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isLine } from "../store/names.ts";
import type { CompanionStore, StoredTimer, TimerSwap } from "../store/store.ts";
import { decodeTimer, type Timer } from "./timer.ts";
import { originOf, outdatedAmong, outdating, rankOf, spareIdOf } from "./versions.ts";

/** The most ids that `find` of a store takes. */
const MAX_FOUND = 500;

/** A timer on its way to the store. */
export interface VersionWrite {
  readonly timer: StoredTimer;
  /** The version whose handler has published it. */
  readonly parent?: string | undefined;
}

/** One call of the store. */
export interface VersionCall {
  readonly store: CompanionStore;
  readonly nowMs: number;
  readonly signal: AbortSignal;
  /** As for `put` of the store. */
  readonly evenIfFull?: boolean;
  /** Takes each retry that will not run. */
  replaced(retry: Timer): void;
}

/** A timer in the store, and its content if that is readable. */
type Holder = Omit<StoredTimer, "dueAtMs"> & { readonly held: Timer | undefined };

/** The timers that now have the main id and the spare id of a message. */
type Holders = readonly [main: Holder | undefined, spare: Holder | undefined];

/** What to do for one write, given its holders. */
interface Step {
  /** The write, and the holder that it expects. Without it nothing is written. */
  readonly swap?: TimerSwap;
  /** The retry that will not run after this step. It may be the one that was to be written. */
  readonly replaces?: Timer | undefined;
}

/** Stores new timers. A cancelable one replaces the waiting version of its message, and the retries. */
export async function putNew(writes: readonly VersionWrite[], call: VersionCall): Promise<void> {
  const { store, nowMs, signal, evenIfFull } = call;
  const timers = [...new Map(writes.map(({ timer }) => [timer.id, timer])).values()];
  const cancelable = store.find ? timers.filter(({ id, version }) => id !== version) : [];
  if (cancelable.length === 0) return await store.put(timers, signal, evenIfFull);
  // The write overwrites a waiting retry, which must be reported. So a read is sent first, and not awaited, so that
  // both take one round trip. A publisher may lack the permission to read, so the read may fail.
  const reading = holdersOf(cancelable, call).catch(() => []);
  await store.put(timers, signal, evenIfFull);
  const found = await reading;
  const retries: Holder[] = [];
  const changes = cancelable.flatMap(({ id, data }, at) => {
    const version = decodeTimer(data).messageVersion!;
    const holders: readonly (Holder | undefined)[] = found[at] ?? [];
    // In a pool of connections, the write can overtake the read, which then finds the new version. What that has
    // replaced is unknown, so retries are presumed.
    const earlier = holders.filter((one) => originOf(one?.held?.messageVersion ?? "") !== version);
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
  // An entry of a line is stored as a retry is, although it may never have run.
  for (const { held, queue } of retries) {
    if (!isLine(queue) || projectionOf(held!.message.body)?.attempts) call.replaced(held!);
  }
}

/** Stores what comes from the handlers of cancelable messages: their retries, and their own next versions. */
export async function putFromHandlers(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  const { store, nowMs, signal, evenIfFull } = call;
  // A store without compare-and-swap could let a retry overwrite a newer version. So each retry takes its own id.
  if (!store.swap || !store.find) {
    return await putNew(
      writes.map((one) => one.parent ? one : { timer: withOwnId(one.timer) }),
      call,
    );
  }
  const pending = new Map(writes.map((write) => [write, decodeTimer(write.timer.data)]));
  while (pending.size > 0) {
    signal.throwIfAborted();
    // Two writes of one id would expect the same holder. So a round takes only the first of each id.
    const byId = Map.groupBy(pending.keys(), ({ timer }) => timer.id);
    const round = [...byId.values()].map(([first]) => first!);
    // A newer version may be released meanwhile, which writes its counter and then removes its timer. So the timers
    // are read before the counters, and one of the two shows it.
    const found = await holdersOf(round.map(({ timer }) => timer), call);
    const retries = round.flatMap((one) => one.parent ? [] : pending.get(one)!);
    const outdated = await outdatedAmong(store, retries, nowMs, signal);
    const steps = round.map((one, at) =>
      one.parent
        ? successorStep(one.timer, one.parent, found[at]!, nowMs)
        : retryStep(one.timer, pending.get(one)!, found[at]!, outdated.has(pending.get(one)!))
    );
    const swaps = steps.flatMap(({ swap }) => swap ?? []);
    const made = (swaps.length > 0 ? await store.swap(swaps, signal, evenIfFull) : []).values();
    for (const [at, { swap, replaces }] of steps.entries()) {
      // Another writer has changed the place since the read. So this write stays for the next round.
      if (swap && !made.next().value) continue;
      pending.delete(round[at]!);
      if (replaces) call.replaced(replaces);
    }
  }
}

/** Returns a retry under each id that it may have in the store: the main, the spare and its own. */
export function placesOf(retry: StoredTimer): StoredTimer[] {
  return [retry, { ...retry, id: spareIdOf(retry.id) }, withOwnId(retry)];
}

/**
 * A handler has published the next version of its message, which takes the main id unless a publisher's correction
 * waits there. A retry that waits there moves to its own id if it belongs to the same series of versions,
 * and is replaced otherwise.
 */
function successorStep(timer: StoredTimer, parent: string, [main]: Holders, nowMs: number): Step {
  const swap = { expected: main ?? null, timers: [timer] };
  const waiting = main?.held?.messageVersion;
  const isCorrected = waiting !== undefined && !isFromHandler(main) && waiting !== originOf(parent);
  if (isCorrected) return {};
  if (!isRetry(main)) return { swap };
  const { held, ...stored } = main;
  const { messageVersion, dueAtMs } = held!;
  // A quick handler runs before the timer that has brought its message is removed. That retry has had its run, so it
  // is overwritten without a report.
  if (messageVersion === parent && dueAtMs <= nowMs) return { swap };
  if (originOf(messageVersion!) !== originOf(parent)) return { swap, replaces: held };
  return { swap: { ...swap, timers: [timer, withOwnId({ ...stored, dueAtMs })] } };
}

/**
 * A handler has failed. If its message has been cancelled or corrected since, the retry is dropped. Otherwise it
 * takes the first of its places that is free, or that holds the same or an earlier retry for the same consumers.
 */
function retryStep(timer: StoredTimer, retry: Timer, holders: Holders, isOutdated: boolean): Step {
  const version = retry.messageVersion!;
  const [main] = holders;
  if (main !== undefined && main.held?.retryOf === undefined) {
    const waiting = main.held?.messageVersion ?? "";
    // A quick handler fails before the timer that has brought its message is removed. So the retry takes its place.
    if (waiting === version) return { swap: { expected: main, timers: [timer] } };
    isOutdated ||= originOf(waiting) !== originOf(version);
  }
  if (isOutdated) return { replaces: retry };
  const places = placesOf(timer);
  for (const [at, holder] of holders.entries()) {
    const swap = { expected: holder ?? null, timers: [places[at]!] };
    if (holder === undefined) return { swap };
    const { held, queue } = holder;
    // Each group or subscription that has failed needs a retry of its own. So only a retry for the same one is
    // replaced.
    if (!held?.retryOf || queue !== timer.queue) continue;
    if (held.message.timer?.copyFor !== retry.message.timer?.copyFor) continue;
    if (held.messageVersion === version) return { swap };
    if (rankOf(held.messageVersion!) < rankOf(version)) return { swap, replaces: held };
  }
  return { swap: { expected: null, timers: [withOwnId(timer)] } };
}

/** Reads the main and the spare place of each timer. */
async function holdersOf(
  timers: readonly StoredTimer[],
  { store, signal }: VersionCall,
): Promise<Holders[]> {
  const ids = timers.flatMap(({ id }) => [id, spareIdOf(id)]);
  const reads = Array.from(
    { length: Math.ceil(ids.length / MAX_FOUND) },
    (_, at) => store.find!(ids.slice(at * MAX_FOUND, (at + 1) * MAX_FOUND), signal),
  );
  const found = (await Promise.all(reads)).flat().map((one) =>
    one && { ...one, held: orUndefined(() => decodeTimer(one.data)) }
  );
  return timers.map((_, at) => [found[2 * at], found[2 * at + 1]]);
}

function isRetry(holder: Holder | undefined): holder is Holder {
  return holder?.held?.retryOf !== undefined;
}

/**
 * True for a retry, or a version that a handler has published. Beside either, further retries may wait under their
 * own ids.
 */
function isFromHandler(holder: Holder | undefined): boolean {
  const version = holder?.held?.messageVersion ?? "";
  return isRetry(holder) || originOf(version) !== version;
}

/** Returns the timer under an id that nothing else takes. Only the counter can then outdate it. */
function withOwnId(timer: StoredTimer): StoredTimer {
  return { ...timer, id: timer.version };
}
