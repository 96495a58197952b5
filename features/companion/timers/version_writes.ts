/**
 * Writes the timers of cancelable messages. `versions.ts` defines _version_, _series_,
 * _correction_, _next run_ and _outdated_.
 *
 * A cancelable message waits as a _timer_ whose id is derived from `meta.id`, so that a new version
 * replaces it and a cancel removes it. Its retry should use that id too. But the id may be taken,
 * by the next version that the handler has published or by another consumer group's retry. So a
 * retry takes the first available of three ids:
 *
 * 1. The _main_ id, which is the message's.
 * 2. The _spare_ id, which is derived from the main id, so that a publish or cancel can find it.
 * 3. Its _own_ id, which is unique. It cannot be looked up, so the retry stays until it is due.
 *
 * The timers under the first two ids are the _holders_. A correction must not overwrite a holder
 * with another URN, which the store's `replace` checks. A handler's write must not overwrite a newer
 * series, so it reads the holders, decides what to write, and applies that with compare-and-swap.
 * If a holder has changed in the meantime, it starts over.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isLine } from "../store/names.ts";
import {
  type CompanionStore,
  KEPT_MS,
  type ReplacementResult,
  type StoredTimer,
  type TimerSwap,
} from "../store/store.ts";
import { decodeTimer, type Timer } from "./timer.ts";
import {
  counterRaise,
  counterRead,
  isCorrection,
  isInSeriesOf,
  isOutdated,
  rankOf,
  spareIdOf,
} from "./versions.ts";

/** Maximum number of ids that the store's `find` accepts. */
const MAX_IDS_PER_FIND = 500;

/** A timer that is due within this time can count on the version counter to be there still. */
const COUNTER_LASTS_MS = KEPT_MS / 2;

export interface VersionWrite {
  readonly timer: StoredTimer;
  /** The running version, if a handler is republishing its own message. */
  readonly parent?: string | undefined;
}

export interface VersionCall {
  readonly store: CompanionStore;
  readonly nowMs: number;
  readonly signal: AbortSignal;
  /** True if a store that is low on memory should still accept the write. */
  readonly evenIfFull?: boolean;
  onDropped(timer: Timer): void;
  /** Called for a write that has taken effect, even if the rest of the call then fails. */
  onStored(write: VersionWrite): void;
  /** Called for a write that is not stored, because a message of `waitingUrn` has its id. */
  onRefused(write: VersionWrite, waitingUrn: string): void;
}

/** A stored timer. `held` is its decoded data, or undefined if that is unreadable. */
type Holder = Omit<StoredTimer, "dueAtMs"> & { readonly held: Timer | undefined };

type Holders = readonly [main: Holder | undefined, spare: Holder | undefined];

interface WritePlan {
  /** The timers to write, and the holder to expect. If absent, nothing is written. */
  readonly swap?: TimerSwap;
  /** The retry or next run that this plan drops, which may be the one that was to be written. */
  readonly replaces?: Timer | undefined;
}

/** Stores timers that are not cancelable. */
export function putOrdinary(writes: readonly VersionWrite[], call: VersionCall): Promise<void> {
  return call.store.put(writes.map(({ timer }) => timer), call.signal, call.evenIfFull);
}

/**
 * Stores corrections. Each replaces its id's waiting version and retries, but is refused if they
 * have another URN.
 */
export async function putCorrections(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  // A write with another URN than the first for its id must be compared with what that one leaves.
  const writesById = Map.groupBy(writes, ({ timer }) => timer.id);
  const laterWrites = new Set(
    [...writesById.values()].flatMap(([first, ...others]) =>
      others.filter(({ timer }) => urnOf(timer) !== urnOf(first!.timer))
    ),
  );
  await putWithOneUrnPerId(writes.filter((write) => !laterWrites.has(write)), call);
  if (laterWrites.size > 0) await putCorrections([...laterWrites], call);
}

function urnOf({ data }: Pick<StoredTimer, "data">): string | undefined {
  return orUndefined(() => projectionOf(decodeTimer(data).message.body)?.urn);
}

async function putWithOneUrnPerId(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  const { store, signal, evenIfFull } = call;
  const writesById = Map.groupBy(writes, ({ timer }) => timer.id);
  const entries = [...writesById.values()].map((sameId) => {
    // The last write to an id wins.
    const { timer } = sameId.at(-1)!;
    const bodyStart = `{"job":${JSON.stringify(urnOf(timer))},`;
    return { timer, otherId: spareIdOf(timer.id), bodyStart };
  });
  const results = await store.replace(entries, signal, evenIfFull);
  const replaced: Replaced[] = [];
  const toOverwrite: Replaced[] = [];
  const confirm = (entry: Replaced): void => {
    replaced.push(entry);
    for (const write of writesById.get(entry.timer.id)!) call.onStored(write);
  };
  for (const [index, { timer }] of entries.entries()) {
    const { isStored, holders } = results[index]!;
    const otherUrn = isStored ? undefined : holders.map((holder) => holder && urnOf(holder))
      .find((urn) => urn !== undefined && urn !== urnOf(timer));
    if (isStored) confirm({ timer, holders });
    // The store compares only bytes, so it also keeps a holder that is unreadable, or whose body
    // has the same URN in another layout.
    else if (otherUrn === undefined) toOverwrite.push({ timer, holders });
    else for (const write of writesById.get(timer.id)!) call.onRefused(write, otherUrn);
  }
  try {
    if (toOverwrite.length > 0) await putOrdinary(toOverwrite, call);
    toOverwrite.forEach(confirm);
  } finally {
    await endReplacedSeries(replaced, call);
  }
}

interface Replaced extends Pick<ReplacementResult, "holders"> {
  readonly timer: StoredTimer;
}

/** What a correction has found under its id. */
interface ReplacedSeries {
  readonly id: string;
  /** The correction's own version. */
  readonly version: string;
  /** The holders that belong to other series. */
  readonly oldHolders: readonly Holder[];
  /** True if the write was resent after a lost connection, and so has found its own series. */
  readonly wasResent: boolean;
}

/** Returns undefined if the correction has found nothing. */
function toReplacedSeries({ timer, holders: found }: Replaced): ReplacedSeries | undefined {
  const holders = found.flatMap((holder) => toHolder(holder) ?? []);
  if (holders.length === 0) return undefined;
  const version = decodeTimer(timer.data).messageVersion!;
  const oldHolders = holders.filter(({ held }) => !isInSeriesOf(held, version));
  return { id: timer.id, version, oldHolders, wasResent: oldHolders.length < holders.length };
}

/** Returns the counter's value that ends the old series, or undefined if it can have no retries. */
function counterThatEnds({ version, oldHolders, wasResent }: ReplacedSeries): string | undefined {
  // What the first write replaced is unknown, so assume that it had retries.
  if (wasResent) return version;
  const oldTimers = oldHolders.flatMap(({ held }) => held?.messageVersion ? [held] : []);
  if (oldTimers.every(isCorrection)) return undefined;
  // Raise it only just above the replaced series. A concurrent correction with a lower rank may
  // have replaced this one by now, and a higher counter would drop its retries and next runs.
  const oldRank = Math.max(...oldTimers.map(({ messageVersion }) => rankOf(messageVersion!)));
  return `${Math.min(oldRank + 1, rankOf(version))}`;
}

/**
 * Removes and reports the retries that corrections have replaced. It also raises the counters,
 * because more retries may wait under their own ids, and a worker of 0.18.0 or earlier judges those
 * by the counter alone. It never rejects, because the corrections are stored.
 */
async function endReplacedSeries(
  replaced: readonly Replaced[],
  { store, nowMs, signal, onDropped }: VersionCall,
): Promise<void> {
  const series = replaced.flatMap((one) => toReplacedSeries(one) ?? []);
  const retries = series.flatMap(({ oldHolders }) => oldHolders.filter(isRetry));
  const changes = series.flatMap((one) => {
    const counter = counterThatEnds(one);
    return counter === undefined ? [] : counterRaise(one.id, counter);
  });
  if (changes.length === 0) return;
  await Promise.allSettled([
    store.change(changes, nowMs, signal),
    retries.length > 0 && store.remove(retries, signal),
  ]);
  // An entry in a fair queue's backlog (its _line_) is stored as a retry even if it has never run.
  // Report such an entry as dropped only if it has had an attempt.
  for (const { held, queue } of retries) {
    if (!isLine(queue) || projectionOf(held!.message.body)?.attempts) onDropped(held!);
  }
}

/** Stores what the handlers of cancelable messages leave: retries and next runs. */
export async function putFromHandlers(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  const { store, nowMs, signal, evenIfFull } = call;
  const unsent = new Map(writes.map((write) => [write, decodeTimer(write.timer.data)]));
  while (unsent.size > 0) {
    signal.throwIfAborted();
    // Two writes to one id would expect the same holder, so each round takes only the first.
    const writesById = Map.groupBy(unsent.keys(), ({ timer }) => timer.id);
    const roundWrites = [...writesById.values()].map(([first]) => first!);
    const holders = await readHolders(roundWrites.map(({ timer }) => timer), call);
    const ids = roundWrites.filter((write, i) => needsCounter(write, holders[i]!, nowMs))
      .map(({ timer }) => timer.id);
    const counters = ids.length > 0 ? await store.change(ids.map(counterRead), nowMs, signal) : [];
    const countersById = new Map(ids.map((id, index) => [id, counters[index]!]));
    const plans = roundWrites.map((write, i): WritePlan => {
      const { timer, parent } = write;
      const decoded = unsent.get(write)!;
      const counter = countersById.get(timer.id) ?? 0;
      if (isOutdated(decoded.messageVersion!, holders[i]![0]?.held, counter)) {
        return { replaces: decoded };
      }
      return parent
        ? planNextRun(timer, parent, holders[i]!, nowMs)
        : planRetry(timer, decoded, holders[i]!);
    });
    const swaps = plans.flatMap(({ swap }) => swap ?? []);
    // The store returns one result for each swap, so only a plan with a swap consumes a result.
    const results = (swaps.length > 0 ? await store.swap(swaps, signal, evenIfFull) : []).values();
    for (const [index, { swap, replaces }] of plans.entries()) {
      // Another writer has changed the holder since the read, so try again in the next round.
      if (swap && !results.next().value) continue;
      unsent.delete(roundWrites[index]!);
      if (replaces) call.onDropped(replaces);
    }
  }
}

/**
 * Returns false for a next run that can be judged when it is due, which saves a recurring message a
 * call per run. Storing it then displaces no other series, and the counter will not have expired.
 */
function needsCounter({ timer, parent }: VersionWrite, [main]: Holders, nowMs: number): boolean {
  return !parent || timer.dueAtMs > nowMs + COUNTER_LASTS_MS ||
    (main !== undefined && !isInSeriesOf(main.held, parent));
}

/** Returns a retry under each id that it may have in the store: main, spare and own. */
export function underEachId(retry: StoredTimer): StoredTimer[] {
  return [retry, { ...retry, id: spareIdOf(retry.id) }, withOwnId(retry)];
}

/**
 * Plans the write of a next run that is not outdated. It takes the main id. Whatever another series
 * has left there is dropped, whereas a retry of the same series moves to its own id.
 */
function planNextRun(
  timer: StoredTimer,
  parentVersion: string,
  [mainHolder]: Holders,
  nowMs: number,
): WritePlan {
  const swap = { expected: mainHolder ?? null, timers: [timer] };
  const waiting = mainHolder?.held;
  if (waiting?.messageVersion && !isInSeriesOf(waiting, parentVersion)) {
    return { swap, replaces: waiting };
  }
  if (!isRetry(mainHolder)) return { swap };
  const { held: retry, ...stored } = mainHolder;
  const { messageVersion, dueAtMs } = retry!;
  // A quick handler can run before the timer that delivered its message is removed. That retry has
  // already run, so overwrite it without a warning.
  if (messageVersion === parentVersion && dueAtMs <= nowMs) return { swap };
  return { swap: { ...swap, timers: [timer, withOwnId({ ...stored, dueAtMs })] } };
}

/**
 * Plans the write of a retry that is not outdated. It takes the first id that is free, or that
 * holds a retry for the same consumers with the same or an older version.
 */
function planRetry(timer: StoredTimer, retry: Timer, holders: Holders): WritePlan {
  const version = retry.messageVersion!;
  const [mainHolder] = holders;
  // A quick handler can fail before the timer that delivered its message is removed. The retry then
  // replaces that timer.
  if (mainHolder?.held?.messageVersion === version && !mainHolder.held.retryOf) {
    return { swap: { expected: mainHolder, timers: [timer] } };
  }
  const candidates = underEachId(timer);
  for (const [index, holder] of holders.entries()) {
    const swap = { expected: holder ?? null, timers: [candidates[index]!] };
    if (holder === undefined) return { swap };
    const { held: heldTimer, queue } = holder;
    // Each failed group or subscription needs its own retry, so never replace another one's.
    if (!heldTimer?.retryOf || queue !== timer.queue) continue;
    if (heldTimer.message.timer?.copyFor !== retry.message.timer?.copyFor) continue;
    if (heldTimer.messageVersion === version) return { swap };
    if (rankOf(heldTimer.messageVersion!) < rankOf(version)) return { swap, replaces: heldTimer };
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
      store.find(ids.slice(page * MAX_IDS_PER_FIND, (page + 1) * MAX_IDS_PER_FIND), signal),
  );
  const holders = (await Promise.all(reads)).flat().map(toHolder);
  return timers.map((_, index) => [holders[2 * index], holders[2 * index + 1]]);
}

function toHolder(stored: Omit<StoredTimer, "dueAtMs"> | undefined): Holder | undefined {
  return stored && { ...stored, held: orUndefined(() => decodeTimer(stored.data)) };
}

function isRetry(holder: Holder | undefined): holder is Holder {
  return holder?.held?.retryOf !== undefined;
}

function withOwnId(timer: StoredTimer): StoredTimer {
  return { ...timer, id: timer.version };
}
