/**
 * Writes cancelable messages and their retries to the companion's store for `TimerWriter`. Each
 * publish has a _version_, and the versions that a handler republishes form a _series_. A per-id
 * _version counter_ marks retries of older versions as _outdated_. See `versions.ts`.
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
 * A publisher's write (`putNew`) must not overwrite a message with another URN, and a handler's
 * write (`putFromHandlers`) must not overwrite a newer version. Either may arrive concurrently. So
 * both read the _holders_ (the timers now stored under the first two ids), decide what to write,
 * and apply that with compare-and-swap. If a holder has changed in the meantime, they start over.
 * Where that would be slow, a publisher instead lets the store compare the URN (`replacingAlike`).
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { orUndefined } from "../../../core/thrown.ts";
import { isLine } from "../store/names.ts";
import {
  type CompanionStore,
  hasBodyStart,
  type StoredTimer,
  type TimerSwap,
} from "../store/store.ts";
import { CALL_TIMEOUT_MS } from "../store/store_calls.ts";
import { decodeTimer, type Timer } from "./timer.ts";
import {
  findOutdatedRetries,
  firstVersionOf,
  rankOf,
  spareIdOf,
  versionCounterChanges,
} from "./versions.ts";

/** Maximum number of ids that the store's `find` accepts. */
const MAX_IDS_PER_FIND = 500;

/** After losing to this many publishes, a publish gives way to the last, whichever is newer. */
const MAX_LOST_RACES = 3;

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
  /** True if a store that is low on memory should still accept the write. */
  readonly evenIfFull?: boolean;
  /** True if a read that is sent before a write never sees that write. */
  readonly answersInOrder: boolean;
  /** Called for each retry that is dropped. */
  onRetryDropped(retry: Timer): void;
  /** Called for a write that has taken effect, even if the rest of the call then fails. */
  onStored(write: VersionWrite): void;
  /** Called for a write that is not stored, because a message of `waitingUrn` has its id. */
  onRefused(write: VersionWrite, waitingUrn: string): void;
}

/** A stored timer. `held` is its decoded data, or undefined if that is unreadable. */
type Holder = Omit<StoredTimer, "dueAtMs"> & { readonly held: Timer | undefined };

type Holders = readonly [main: Holder | undefined, spare: Holder | undefined];

/** The message versions that a write's earlier tries read under its id. Undefined means none. */
type SeenVersions = Set<string | undefined>;

/** What to do for one write, given its holders. */
interface WritePlan {
  /** The timers to write, and the holder to expect. If absent, nothing is written. */
  readonly swap?: TimerSwap;
  /** The retry that this plan drops, which may be the one that was to be written. */
  readonly replaces?: Timer | undefined;
}

/** The result of one try to store new timers. A timer that it does not list is tried again. */
interface Round {
  /** The holders before the write. Empty if they could not be read. */
  readonly holdersById: ReadonlyMap<string, Holders>;
  readonly stored: readonly StoredTimer[];
  /** Timers that lost to a concurrent publish, and so count as stored and then replaced. */
  readonly superseded: readonly StoredTimer[];
  /** For each refused timer, the other URN that is waiting under its id. */
  readonly waitingUrnsById: ReadonlyMap<string, string>;
}

/**
 * Stores new timers. A cancelable message replaces its waiting version and its retries, but is
 * refused if they have another URN.
 */
export async function putNew(writes: readonly VersionWrite[], call: VersionCall): Promise<void> {
  const { store, signal, evenIfFull } = call;
  if (!writes.some(({ timer }) => isCancelable(timer))) {
    return await store.put(writes.map(({ timer }) => timer), signal, evenIfFull);
  }
  // A write with another URN than the first for its id must be compared with what that one leaves.
  const writesById = Map.groupBy(writes, ({ timer }) => timer.id);
  const laterWrites = new Set(
    [...writesById.values()].flatMap(([first, ...others]) =>
      others.filter(({ timer }) => urnOf(timer) !== urnOf(first!.timer))
    ),
  );
  await putWithOneUrnPerId(writes.filter((write) => !laterWrites.has(write)), call);
  if (laterWrites.size > 0) await putNew([...laterWrites], call);
}

/** Only a cancelable message has an id that is not its `version`. */
function isCancelable({ id, version }: StoredTimer): boolean {
  return id !== version;
}

function urnOf({ data }: Pick<StoredTimer, "data">): string | undefined {
  return orUndefined(() => projectionOf(decodeTimer(data).message.body)?.urn);
}

async function putWithOneUrnPerId(
  writes: readonly VersionWrite[],
  call: VersionCall,
): Promise<void> {
  const writesById = Map.groupBy(writes, ({ timer }) => timer.id);
  // The last write to an id wins.
  let unsent = [...writesById.values()].map((sameId) => sameId.at(-1)!.timer);
  const seenById = new Map(unsent.map(({ id }): [string, SeenVersions] => [id, new Set()]));
  // The ids under which any try has read a timer from a handler. A release may free them again.
  const seriesIds = new Set<string>();
  for (let tries = 0; unsent.length > 0; tries++) {
    call.signal.throwIfAborted();
    const { holdersById, stored, superseded, waitingUrnsById } = tries === 0 && call.answersInOrder
      ? await swapWhileReading(unsent, call)
      : await swapAfterReading(unsent, tries, seenById, call);
    for (const [id, [main]] of holdersById) seenById.get(id)!.add(main?.held?.messageVersion);
    for (const [id, holders] of holdersById) if (holders.some(isFromHandler)) seriesIds.add(id);
    const doneIds = new Set([...stored, ...superseded].map(({ id }) => id));
    for (const id of doneIds) for (const write of writesById.get(id)!) call.onStored(write);
    for (const [id, urn] of waitingUrnsById) {
      for (const write of writesById.get(id)!) call.onRefused(write, urn);
    }
    await dropReplacedRetries(stored.filter(isCancelable), holdersById, seriesIds, tries > 0, call);
    unsent = unsent.filter(({ id }) => !doneIds.has(id) && !waitingUrnsById.has(id));
  }
}

/**
 * Takes one round trip, because the store itself checks that the holders have the timer's URN. It
 * compares only bytes, so a timer that it does not store is left for the next round to judge.
 */
async function swapWhileReading(timers: readonly StoredTimer[], call: VersionCall): Promise<Round> {
  const holdersRead = readHoldersById(timers, call).catch(() => new Map<string, Holders>());
  const swaps = timers.map((timer) => replacingAlike(timer, []));
  const stored = await applySwaps(swaps, call);
  return { holdersById: await holdersRead, stored, superseded: [], waitingUrnsById: new Map() };
}

/** Reads the holders, and replaces those that have the timer's URN, unless they change meanwhile. */
async function swapAfterReading(
  timers: readonly StoredTimer[],
  earlierTries: number,
  seenById: ReadonlyMap<string, SeenVersions>,
  call: VersionCall,
): Promise<Round> {
  const holdersById = await readHoldersById(timers, call).catch((error) =>
    earlierTries === 0 ? undefined : Promise.reject(error)
  );
  const waitingUrnsById = new Map<string, string>();
  if (holdersById === undefined) {
    // A publisher may have no read access, and then cannot check the URN.
    await call.store.put(timers, call.signal, call.evenIfFull);
    return { holdersById: new Map(), stored: timers, superseded: [], waitingUrnsById };
  }
  const superseded: StoredTimer[] = [];
  const swaps: TimerSwap[] = [];
  for (const timer of timers) {
    const holders: readonly (Holder | undefined)[] = holdersById.get(timer.id) ?? [];
    const otherUrn = holders.map((holder) => holder && urnOf(holder))
      .find((urn) => urn !== undefined && urn !== urnOf(timer));
    // A publish never gives way to a handler, which may republish faster than a distant publisher
    // can read and swap. The id is free while that handler runs. Comparing bodies ends the race,
    // but holds a SQL row's lock for longer, so it is not used against other publishers.
    const [main] = holders;
    const mayRaceHandler = earlierTries > 0 && (main === undefined || isFromHandler(main));
    if (otherUrn !== undefined) waitingUrnsById.set(timer.id, otherUrn);
    else if (mayRaceHandler) swaps.push(replacingAlike(timer, holders));
    else if (givesWay(timer, main, seenById.get(timer.id)!)) superseded.push(timer);
    else swaps.push({ expected: main ?? null, timers: [timer] });
  }
  return { holdersById, stored: await applySwaps(swaps, call), superseded, waitingUrnsById };
}

/**
 * Returns a swap that replaces any version with the timer's URN, so that it cannot lose a race
 * against one. If a known holder has a body with another layout, the swap expects its version.
 */
function replacingAlike(timer: StoredTimer, holders: readonly (Holder | undefined)[]): TimerSwap {
  const swap = { expected: holders[0] ?? null, timers: [timer] };
  if (!isCancelable(timer)) return swap;
  const bodyStart = `{"job":${JSON.stringify(urnOf(timer))},`;
  if (holders.some((holder) => holder && !hasBodyStart(holder.data, bodyStart))) return swap;
  return { ...swap, "~replacesAlike": { bodyStart, otherId: spareIdOf(timer.id) } };
}

/** Applies swaps of one timer each, and returns the timers that are now stored. */
async function applySwaps(
  swaps: readonly TimerSwap[],
  { store, signal, evenIfFull }: VersionCall,
): Promise<StoredTimer[]> {
  const wasApplied = swaps.length > 0 ? await store.swap(swaps, signal, evenIfFull) : [];
  // An ordinary timer's id is unique, so only a resent copy of the same write can have taken it.
  return swaps.map(({ timers }) => timers[0]!)
    .filter((timer, index) => wasApplied[index] || !isCancelable(timer));
}

/**
 * Returns true if a write that has lost a race should leave another publisher's `holder` in place.
 * The two publishes overlap, so either may count as the later one. Normally the higher rank wins.
 * But a distant publisher whose clock is ahead would then retry until its call times out.
 *
 * A failed swap alone does not prove a race, so a version that was read before is always replaced.
 */
function givesWay(
  { data }: StoredTimer,
  holder: Holder | undefined,
  seen: SeenVersions,
): boolean {
  const waitingVersion = holder?.held?.messageVersion;
  if (waitingVersion === undefined || seen.size === 0 || seen.has(waitingVersion)) return false;
  return seen.size >= MAX_LOST_RACES ||
    rankOf(waitingVersion) >= rankOf(decodeTimer(data).messageVersion!);
}

/** Reads the holders of the cancelable timers among `timers`. */
async function readHoldersById(
  timers: readonly StoredTimer[],
  call: VersionCall,
): Promise<Map<string, Holders>> {
  const cancelableTimers = timers.filter(isCancelable);
  const holders = await readHolders(cancelableTimers, call);
  return new Map(cancelableTimers.map(({ id }, index) => [id, holders[index]!]));
}

/** Removes and reports the retries that new versions have replaced. */
async function dropReplacedRetries(
  cancelableTimers: readonly StoredTimer[],
  holdersById: ReadonlyMap<string, Holders>,
  seriesIds: ReadonlySet<string>,
  hasLostRace: boolean,
  call: VersionCall,
): Promise<void> {
  const { store, nowMs, signal } = call;
  const replacedRetries: Holder[] = [];
  const counterChanges = cancelableTimers.flatMap(({ id, data, dueAtMs }) => {
    const version = decodeTimer(data).messageVersion!;
    const holders: readonly (Holder | undefined)[] = holdersById.get(id) ?? [];
    // A write that is repeated after a lost connection can find its own version. What it replaced
    // is then unknown, so assume that there are retries.
    const oldHolders = holders.filter((holder) =>
      firstVersionOf(holder?.held?.messageVersion ?? "") !== version
    );
    replacedRetries.push(...oldHolders.filter(isRetry));
    // After a lost race, the write may also have replaced a timer under an id that it read as free.
    // If the new version is due soon, leave the counter to its release. A change sent from here
    // could arrive after that, and undo the counter of a newer version or a cancel.
    const mayHaveRetries = oldHolders.length < holders.length || seriesIds.has(id) ||
      (hasLostRace && holders[0] === undefined && dueAtMs > nowMs + CALL_TIMEOUT_MS);
    return mayHaveRetries ? versionCounterChanges(id, version) : [];
  });
  if (counterChanges.length === 0) return;
  // The new timers are stored by now, so a failure of these calls must not fail the publish.
  await Promise.allSettled([
    store.change(counterChanges, nowMs, signal),
    replacedRetries.length > 0 && store.remove(replacedRetries, signal),
  ]);
  // An entry in a fair queue's backlog (its _line_) is stored as a retry even if it has never run.
  // Report such an entry as dropped only if it has had an attempt.
  for (const { held, queue } of replacedRetries) {
    if (!isLine(queue) || projectionOf(held!.message.body)?.attempts) call.onRetryDropped(held!);
  }
}

/** Stores what the handlers of cancelable messages produce: retries, and their next versions. */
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
    // A newer version may be released meanwhile, which sets the counter and then removes its timer.
    // Read the timers before the counters, so that at least one of the reads sees that version.
    const holders = await readHolders(roundWrites.map(({ timer }) => timer), call);
    const retries = roundWrites.flatMap((write) => write.parent ? [] : unsent.get(write)!);
    const outdated = await findOutdatedRetries(store, retries, nowMs, signal);
    const plans = roundWrites.map((write, i) =>
      write.parent
        ? planSuccessor(write.timer, write.parent, holders[i]!, nowMs)
        : planRetry(write.timer, unsent.get(write)!, holders[i]!, outdated.has(unsent.get(write)!))
    );
    const swaps = plans.flatMap(({ swap }) => swap ?? []);
    // The store returns one result for each swap, so only a plan with a swap consumes a result.
    const results = (swaps.length > 0 ? await store.swap(swaps, signal, evenIfFull) : []).values();
    for (const [index, { swap, replaces }] of plans.entries()) {
      // Another writer has changed the holder since the read, so try again in the next round.
      if (swap && !results.next().value) continue;
      unsent.delete(roundWrites[index]!);
      if (replaces) call.onRetryDropped(replaces);
    }
  }
}

/** Returns a retry under each id that it may have in the store: main, spare and own. */
export function underEachId(retry: StoredTimer): StoredTimer[] {
  return [retry, { ...retry, id: spareIdOf(retry.id) }, withOwnId(retry)];
}

/**
 * Plans the write of the next version that a handler has published. It takes the main id, unless a
 * publisher's newer version is waiting there. A retry that holds the main id moves to its own id if
 * it belongs to the same series, and is dropped otherwise.
 */
function planSuccessor(
  timer: StoredTimer,
  parentVersion: string,
  [mainHolder]: Holders,
  nowMs: number,
): WritePlan {
  const swap = { expected: mainHolder ?? null, timers: [timer] };
  const waitingVersion = mainHolder?.held?.messageVersion;
  const isSuperseded = waitingVersion !== undefined && !isFromHandler(mainHolder) &&
    waitingVersion !== firstVersionOf(parentVersion);
  if (isSuperseded) return {};
  if (!isRetry(mainHolder)) return { swap };
  const { held: retry, ...stored } = mainHolder;
  const { messageVersion, dueAtMs } = retry!;
  // A quick handler can run before the timer that delivered its message is removed. That retry has
  // already run, so overwrite it without a warning.
  if (messageVersion === parentVersion && dueAtMs <= nowMs) return { swap };
  if (firstVersionOf(messageVersion!) !== firstVersionOf(parentVersion)) {
    return { swap, replaces: retry };
  }
  return { swap: { ...swap, timers: [timer, withOwnId({ ...stored, dueAtMs })] } };
}

/**
 * Plans the write of a retry. If its message has since been cancelled or superseded, the retry is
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
  const [mainHolder] = holders;
  if (mainHolder !== undefined && mainHolder.held?.retryOf === undefined) {
    const waitingVersion = mainHolder.held?.messageVersion ?? "";
    // A quick handler can fail before the timer that delivered its message is removed. The retry
    // then replaces that timer.
    if (waitingVersion === version) return { swap: { expected: mainHolder, timers: [timer] } };
    isOutdated ||= firstVersionOf(waitingVersion) !== firstVersionOf(version);
  }
  if (isOutdated) return { replaces: retry };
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
  return isRetry(holder) || firstVersionOf(version) !== version;
}

function withOwnId(timer: StoredTimer): StoredTimer {
  return { ...timer, id: timer.version };
}
