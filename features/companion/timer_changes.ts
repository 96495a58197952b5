/**
 * Lists, drops, sends and restores _timers_ (delayed messages in the companion) for the operator
 * tools in `features/operations/`. Each change names the version of the timer that was read, so it
 * never affects a timer that has been replaced in the meantime.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import type { Outgoing, PublishOutcome } from "../../transports/kit/transport.ts";
import type { Link } from "./link.ts";
import { encodeRecord, isTick, readRecord, readRecords, releaseKey } from "./ticks/record.ts";
import type { StoredTimer } from "./store/store.ts";
import { asSent } from "./timers/sent_timers.ts";
import { decodeTimer, encodeTimer, PARKED_AT_MS, type Timer } from "./timers/timer.ts";
import { beginRelease, hasMessageId, identityOf } from "./timers/versions.ts";
import { PAGE_BYTES, type WaitingTimer } from "./timers/waiting_timers.ts";

export interface ListedTimer extends Omit<WaitingTimer, "cursor"> {
  /** The queue, topic or address to which the message will be sent. */
  readonly target: string;
  readonly record: StoredTimer;
  /** True if the timer is a schedule's next message, its _tick_. */
  readonly isTick: boolean;
}

/** Publishes to the broker. It reports failures as outcomes, and never rejects. */
type Publish = (queue: string, messages: readonly Outgoing[]) => Promise<readonly PublishOutcome[]>;

/** What determines an exported timer's id and queue in the store. */
interface TimerIdentity {
  readonly queue: string;
  readonly messageId: string;
  readonly cancelable: boolean;
}

/** The limit of `CompanionStore.find`. */
export const MAX_IDS_PER_FIND = 500;
/** Maximum number of timers fetched per store call. */
const MAX_TIMERS_PER_PAGE = 100;
/** If the operator's process dies during a send, workers take over its timers after this time. */
const LEASE_MS = 30_000;
/** The instances that declare a schedule write its record too, so a swap can lose. */
const MAX_SWAP_TRIES = 3;

/**
 * Yields a queue's timers, and then those of its topic or address, as one batch per store read.
 *
 * @param shouldInclude Filters the timers, so a batch may be empty.
 * @param max Maximum number of timers per batch.
 */
export async function* timerPages(
  { calls, names, host }: Link,
  queue: string,
  shouldInclude: (timer: ListedTimer) => boolean,
  max: number = MAX_TIMERS_PER_PAGE,
): AsyncGenerator<readonly ListedTimer[]> {
  // SQLite answers synchronously, so a long read would block signals and timeouts unless it yields.
  const eventLoop = new EventLoopYield(host.clock);
  try {
    for (const target of names.servedBy(queue)) {
      for (let after: StoredTimer | undefined;;) {
        await eventLoop.ifOverdue();
        const page = await calls.call(
          "read timers",
          (store, signal) =>
            store.list(
              names.of(target),
              { max: MAX_TIMERS_PER_PAGE, maxBytes: PAGE_BYTES, after },
              signal,
            ),
        );
        if (page.length === 0) break;
        const batch: ListedTimer[] = [];
        // The loop variable is the cursor, so the next read continues where a full batch stopped.
        for (after of page) {
          const timer = toListedTimer(after, target);
          if (!shouldInclude(timer)) continue;
          batch.push(timer);
          if (batch.length === max) break;
        }
        yield batch;
      }
    }
  } finally {
    eventLoop.close();
  }
}

/** Decodes a stored timer. If it is unreadable, its raw bytes become the body. */
export function toListedTimer(record: StoredTimer, target: string): ListedTimer {
  const timer = orUndefined(() => decodeTimer(record.data));
  const { body = record.data, headers = {}, key = null, timer: metadata } = timer?.message ?? {};
  // A timer that cannot be published is _parked_: the store gets a due time that never comes.
  const isParked = record.dueAtMs === PARKED_AT_MS && timer?.dueAtMs !== PARKED_AT_MS;
  return {
    body,
    headers,
    key,
    target,
    record,
    isTick: isTick(record),
    ...(metadata?.copyFor && { copyFor: metadata.copyFor }),
    ...(metadata?.properties && { properties: metadata.properties }),
    state: "delayed",
    dueAtMs: timer?.dueAtMs ?? record.dueAtMs,
    cancelable: hasMessageId(record),
    ...(isParked && { parked: timer ? "too large for the broker" : "unreadable" }),
  };
}

/** Returns the timer of a schedule's next tick, or throws `invalid_option` if there is none. */
export async function waitingTick(link: Link, name: string): Promise<ListedTimer> {
  const cannotRun = (cause: string): Error =>
    new BabelQueueError("invalid_option", `Cannot run the schedule '${name}': ${cause}`);
  const { record } = await readRecord(link.shared, link.names, name) ?? {};
  if (!record || record.ended) throw cannotRun("there is no such schedule");
  const { queue, timer, nextAtMs } = record;
  const storedTick = await link.shared.read(timer.id);
  if (storedTick) return toListedTimer({ ...storedTick, dueAtMs: nextAtMs ?? 0 }, queue);
  // The following tick has replaced this one. The ids of a schedule's ticks differ only in their
  // trailing number, so search by prefix.
  const prefix = timer.id.replace(/\d+$/, "");
  for await (
    const [tick] of timerPages(link, queue, ({ record }) => record.id.startsWith(prefix))
  ) {
    if (tick) return tick;
  }
  throw cannotRun(
    "its next run is not stored; check that a running instance declares the schedule",
  );
}

/**
 * Records an operator's run as the schedule's last run. It never rejects, because the run's message
 * is already sent, and an error would make the operator send it again.
 */
export async function recordManualRun(link: Link, name: string, atMs: number): Promise<void> {
  const { calls, shared, names, writer } = link;
  for (let tries = 0; tries < MAX_SWAP_TRIES; tries++) {
    const stored = await readRecord(shared, names, name).catch(() => undefined);
    if (stored === undefined || stored.record.ended) return;
    const lastAtMs = Math.max(stored.record.lastAtMs ?? 0, atMs);
    const timers = [encodeRecord(names, { ...stored.record, lastAtMs }, writer.nextId())];
    // Running a schedule needs only read access to the store, so a refusal is caught inside the
    // call, where it does not count as an outage.
    const [isStored] = await calls.call(
      "store a schedule",
      (store, signal) =>
        store.swap([{ expected: stored.storedAs, timers }], signal, true).catch(() => []),
    ).catch(() => []);
    if (isStored !== false) return;
  }
}

/** Returns a map from the timer id of each schedule's next tick to the schedule's name. */
export async function scheduleNames({ calls, names }: Link): Promise<ReadonlyMap<string, string>> {
  const schedules = await readRecords(calls, names);
  return new Map(schedules.map(({ record: { timer, name } }) => [timer.id, name]));
}

/** Returns a function that names the schedule of a tick, unless that schedule has been removed. */
export async function createScheduleFinder(
  { calls, names }: Link,
): Promise<(timer: ListedTimer) => string | undefined> {
  const schedules = (await readRecords(calls, names)).filter(({ record }) => !record.ended);
  const byKey = new Map(schedules.map(({ record: { name } }) => [releaseKey(names, name), name]));
  return ({ record }) => byKey.get(record.id.replace(/#\d+$/, ""));
}

/** Returns true if the timer could be decoded, so that its message can be sent. */
export function isReadable({ record, body }: ListedTimer): boolean {
  // `toListedTimer` uses the record's raw bytes as the body only if it cannot decode them.
  return body !== record.data;
}

/** Removes timers, even if a worker has claimed them. */
export function dropTimers({ calls, counts }: Link, timers: readonly StoredTimer[]): Promise<void> {
  return calls.call("drop timers", (store, signal) => store.remove(timers, signal))
    .finally(() => counts.forget());
}

/**
 * Sends timers to the broker now, and returns an error for each that stays in the store. All must
 * be readable and have the same target.
 *
 * The timers are claimed first, so that `cancel` cannot wrongly report success, and so that workers
 * take over after a crash. The store claims by due time and not by id, so this sets the timers' due
 * time to 0 and claims what is due at time 0. That leaves the queue's other timers alone.
 */
export async function sendTimers(
  link: Link,
  timers: readonly ListedTimer[],
  publish: Publish,
): Promise<Error[]> {
  const { calls, host: { clock, transport } } = link;
  const records = timers.map(({ record }) => record);
  const listed = records.map((stored) => ({ stored, timer: decodeTimer(stored.data) }));
  const nowMs = Math.floor(clock.now());
  const toSend = await calls.call("claim timers", async (store, signal) => {
    await store.postpone(records, 0, signal);
    const claim = {
      queues: [records[0]!.queue],
      nowMs: 0,
      max: 2 * MAX_TIMERS_PER_PAGE,
      maxBytes: 2 ** 30,
    };
    const claimed = await store.claim({ ...claim, untilMs: nowMs + LEASE_MS }, signal);
    // A worker may have claimed some of the timers first, and will send those itself.
    const claimedVersions = new Map(claimed.timers.map(({ id, version }) => [id, version]));
    const own = listed.filter(({ stored }) => claimedVersions.get(stored.id) === stored.version);
    // Like a worker, drop the outdated timers of cancelable messages, or send all if that fails.
    const { toSend, outdated } = await beginRelease(store, own, nowMs, signal)
      .catch(() => ({ toSend: own, outdated: [] }));
    if (outdated.length > 0) await store.remove(outdated.map(({ stored }) => stored), signal);
    return toSend;
  });
  if (toSend.length === 0) return [];
  const outcomes = await publish(timers[0]!.target, toSend.map(({ timer }) => timer.message));
  const { confirmed, failed } = Object.groupBy(
    toSend.map(({ stored }) => stored),
    (_, index) => outcomes[index]!.status,
  );
  if (confirmed) {
    const sent = confirmed.map((record) => asSent(record, transport));
    await calls.call("remove released timers", (store, signal) => store.remove(sent, signal));
    link.counts.forget();
  }
  if (failed) {
    // Restore the due times and clear the claims, so that these timers can be cancelled again.
    const swaps = failed.map((record) => ({ expected: record, timers: [record] }));
    await calls.call("store a timer", (store, signal) => store.swap(swaps, signal, true));
  }
  return outcomes.flatMap((outcome) => "error" in outcome ? [outcome.error] : []);
}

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
