/**
 * Stores the versions of cancelable messages and their retries, by the rules of `versions.ts`.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { CompanionStore, StoredTimer, TimerSwap } from "./store.ts";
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
  /** Takes each retry that will not run. */
  replaced(retry: Timer): void;
}

/** A timer in the store, and its content if that is readable. */
type Holder = Omit<StoredTimer, "dueAtMs"> & { readonly held: Timer | undefined };

/** The timers that have the id of a message, and its spare id. */
type Holders = readonly [main: Holder | undefined, spare: Holder | undefined];

/** A write, and the retry that it costs. Without a swap nothing is written. */
interface Step {
  readonly swap?: TimerSwap;
  readonly replaces?: Timer | undefined;
}

/** Stores new timers. A cancelable one replaces the waiting version of its message, and the retries. */
export async function putNew(writes: readonly VersionWrite[], call: VersionCall): Promise<void> {
  const { store, nowMs, signal } = call;
  const timers = [...new Map(writes.map(({ timer }) => [timer.id, timer])).values()];
  const cancelable = store.find ? timers.filter(({ id, version }) => id !== version) : [];
  if (cancelable.length === 0) return await store.put(timers, signal);
  // The read is sent first and not awaited, so that both take one round trip. A publisher needs no permission to read.
  const reading = holdersOf(cancelable, call).catch(() => []);
  await store.put(timers, signal);
  const found = await reading;
  const retries: Holder[] = [];
  const changes = cancelable.flatMap(({ id, data }, at) => {
    const version = decodeTimer(data).messageVersion!;
    const holders: readonly (Holder | undefined)[] = found[at] ?? [];
    // In a pool, the write can overtake the read. What it has replaced is then unknown.
    const earlier = holders.filter((one) => originOf(one?.held?.messageVersion ?? "") !== version);
    retries.push(...earlier.filter(isRetry));
    const mayHaveRetries = earlier.length < holders.length || earlier.some(isFromHandler);
    return mayHaveRetries ? outdating(id, version) : [];
  });
  if (changes.length === 0) return;
  // The new timers are stored, whatever becomes of these calls.
  await Promise.allSettled([
    store.change(changes, nowMs, signal),
    retries.length > 0 && store.remove(retries, signal),
  ]);
  for (const { held } of retries) call.replaced(held!);
}

/** Stores what comes from the handlers of cancelable messages: their retries, and their own next versions. */
export async function putFromHandlers(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  const { store, nowMs, signal } = call;
  if (!store.swap || !store.find) {
    return await putNew(
      writes.map((one) => one.parent ? one : { timer: withOwnId(one.timer) }),
      call,
    );
  }
  const left = new Map(writes.map((write) => [write, decodeTimer(write.timer.data)]));
  while (left.size > 0) {
    signal.throwIfAborted();
    const byId = Map.groupBy(left.keys(), ({ timer }) => timer.id);
    const round = [...byId.values()].map(([first]) => first!);
    // A release writes its counter and then removes its timer, so in this order one of the two is seen.
    const found = await holdersOf(round.map(({ timer }) => timer), call);
    const retries = round.flatMap((one) => one.parent ? [] : left.get(one)!);
    const outdated = await outdatedAmong(store, retries, nowMs, signal);
    const steps = round.map((one, at) =>
      one.parent
        ? successorStep(one.timer, one.parent, found[at]!, nowMs)
        : retryStep(one.timer, left.get(one)!, found[at]!, outdated.has(left.get(one)!))
    );
    const swaps = steps.flatMap(({ swap }) => swap ?? []);
    const made = (swaps.length > 0 ? await store.swap(swaps, signal) : []).values();
    for (const [at, { swap, replaces }] of steps.entries()) {
      if (swap && !made.next().value) continue;
      left.delete(round[at]!);
      if (replaces) call.replaced(replaces);
    }
  }
}

/** Returns a retry under each id that it may have in the store. */
export function placesOf(retry: StoredTimer): StoredTimer[] {
  return [retry, { ...retry, id: spareIdOf(retry.id) }, withOwnId(retry)];
}

/** A handler's own next version takes the id. A retry of the same origin moves aside. */
function successorStep(timer: StoredTimer, parent: string, [main]: Holders, nowMs: number): Step {
  const swap = { expected: main ?? null, timers: [timer] };
  if (!isRetry(main)) return { swap };
  const { held, ...stored } = main;
  const { messageVersion, dueAtMs } = held!;
  // A quick handler runs before the timer that has brought its message is removed.
  if (messageVersion === parent && dueAtMs <= nowMs) return { swap };
  if (originOf(messageVersion!) !== originOf(parent)) return { swap, replaces: held };
  return { swap: { ...swap, timers: [timer, withOwnId({ ...stored, dueAtMs })] } };
}

/** A retry takes the first of its places that is free, or that holds an earlier retry for the same consumers. */
function retryStep(timer: StoredTimer, retry: Timer, holders: Holders, isOutdated: boolean): Step {
  const version = retry.messageVersion!;
  const [main] = holders;
  if (main !== undefined && main.held?.retryOf === undefined) {
    const waiting = main.held?.messageVersion ?? "";
    // A quick handler fails before the timer that has brought its message is removed.
    if (waiting === version) return { swap: { expected: main, timers: [timer] } };
    isOutdated ||= originOf(waiting) !== originOf(version);
  }
  if (isOutdated) return { replaces: retry };
  const places = placesOf(timer);
  for (const [at, holder] of holders.entries()) {
    const swap = { expected: holder ?? null, timers: [places[at]!] };
    if (holder === undefined) return { swap };
    const { held, queue } = holder;
    // Each group or subscription that has failed needs a retry of its own.
    if (!held?.retryOf || queue !== timer.queue) continue;
    if (held.message.timer?.copyFor !== retry.message.timer?.copyFor) continue;
    if (held.messageVersion === version) return { swap };
    if (rankOf(held.messageVersion!) < rankOf(version)) return { swap, replaces: held };
  }
  return { swap: { expected: null, timers: [withOwnId(timer)] } };
}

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

/** Beside a retry or a handler's own version, further retries may wait under ids of their own. */
function isFromHandler(holder: Holder | undefined): boolean {
  const version = holder?.held?.messageVersion ?? "";
  return isRetry(holder) || originOf(version) !== version;
}

/** Returns the timer under an id that nothing else takes. Only the counter can then outdate it. */
function withOwnId(timer: StoredTimer): StoredTimer {
  return { ...timer, id: timer.version };
}
