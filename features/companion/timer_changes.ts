/**
 * An operator's changes of timers. Each names a version, so it never touches a timer that was replaced meanwhile.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import type { Outgoing, PublishOutcome } from "../../transports/kit/transport.ts";
import type { Link } from "./link.ts";
import { isTick, readRecord, readRecords } from "./ticks/record.ts";
import type { StoredTimer } from "./store/store.ts";
import { decodeTimer, encodeTimer, PARKED_AT_MS, type Timer } from "./timers/timer.ts";
import { hasMessageId, identityOf, outdatedAmong, outdating } from "./timers/versions.ts";
import { PAGE_BYTES, type WaitingTimer } from "./timers/waiting_timers.ts";

/** A timer with its record in the store. */
export interface ListedTimer extends Omit<WaitingTimer, "cursor"> {
  /** The queue, topic or address that it goes to. */
  readonly target: string;
  readonly record: StoredTimer;
  /** True for the next tick of a schedule. */
  readonly isTick: boolean;
}

/** Publishes to the broker. It never rejects. */
type Publish = (queue: string, messages: readonly Outgoing[]) => Promise<readonly PublishOutcome[]>;

/** The most timers of one call. */
const PAGE = 100;
/** The time after which workers take over the timers of an operator who has vanished, in milliseconds. */
const LEASE_MS = 30_000;

/**
 * Yields the timers of a queue, and then those of its topic or address, in one batch for each read.
 *
 * @param takes Chooses the timers of a batch, which can be empty.
 * @param max The most timers of a batch.
 */
export async function* timerPages(
  { calls, names, host }: Link,
  queue: string,
  takes: (timer: ListedTimer) => boolean,
  max: number = PAGE,
): AsyncGenerator<readonly ListedTimer[]> {
  // SQLite answers at once, so a long read would block signals and timeouts.
  const turns = new EventLoopYield(host.clock);
  try {
    for (const target of names.servedBy(queue)) {
      for (let after: StoredTimer | undefined;;) {
        await turns.ifOverdue();
        const page = await calls.call(
          "read timers",
          (store, signal) =>
            store.list(names.of(target), { max: PAGE, maxBytes: PAGE_BYTES, after }, signal),
        );
        if (page.length === 0) break;
        const batch: ListedTimer[] = [];
        for (after of page) {
          const timer = listedOf(after, target);
          if (takes(timer) && batch.push(timer) === max) break;
        }
        yield batch;
      }
    }
  } finally {
    turns.close();
  }
}

function listedOf(record: StoredTimer, target: string): ListedTimer {
  const timer = orUndefined(() => decodeTimer(record.data));
  const { body = record.data, headers = {}, key = null, timer: marks } = timer?.message ?? {};
  const isParked = record.dueAtMs === PARKED_AT_MS && timer?.dueAtMs !== PARKED_AT_MS;
  return {
    body,
    headers,
    key,
    target,
    record,
    isTick: isTick(record),
    ...(marks?.copyFor && { copyFor: marks.copyFor }),
    ...(marks?.properties && { properties: marks.properties }),
    state: "delayed",
    dueAtMs: timer?.dueAtMs ?? record.dueAtMs,
    cancelable: hasMessageId(record),
    ...(isParked && { parked: timer ? "too large for the broker" : "unreadable" }),
  };
}

/** Reads the tick of a schedule that waits, or throws `invalid_option`. */
export async function waitingTick(link: Link, name: string): Promise<ListedTimer> {
  const refusal = (cause: string): Error =>
    new BabelQueueError("invalid_option", `Cannot run '${name}': ${cause}`);
  const { record } = await readRecord(link.shared, link.names, name) ?? {};
  if (!record || record.ended) throw refusal("there is no such schedule");
  const { queue, timer, nextAtMs } = record;
  const found = await link.shared.read(timer.queue, timer.id);
  if (found) return listedOf({ ...found, dueAtMs: nextAtMs ?? 0 }, queue);
  // The store has no `find`, or the following tick has taken the place of this one.
  const head = timer.id.replace(/\d+$/, "");
  for await (const [tick] of timerPages(link, queue, ({ record }) => record.id.startsWith(head))) {
    if (tick) return tick;
  }
  throw refusal("no tick of it waits to be copied; check that a running instance declares it");
}

/** Returns the name of each schedule, by the id of the timer of its next tick. */
export async function scheduleNames({ calls, names }: Link): Promise<ReadonlyMap<string, string>> {
  const stored = await readRecords(calls, names);
  return new Map(stored.map(({ record: { timer, name } }) => [timer.id, name]));
}

/** Returns true when a timer holds a message that can be sent. */
export function isReadable({ record, body }: ListedTimer): boolean {
  return body !== record.data;
}

/** Removes timers, also those that a worker has claimed. */
export function dropTimers({ calls, counts }: Link, timers: readonly StoredTimer[]): Promise<void> {
  return calls.call("drop timers", (store, signal) => store.remove(timers, signal))
    .finally(() => counts.forget());
}

/**
 * Sends readable timers of one target to the broker, and returns an error for each that stays.
 *
 * It moves them to the time 0 and claims what is due then. So `cancel` tells the truth, no other timer leaves, and
 * after a crash the workers send them.
 */
export async function sendTimers(
  link: Link,
  timers: readonly ListedTimer[],
  publish: Publish,
): Promise<Error[]> {
  const { calls, host: { clock } } = link;
  const records = timers.map(({ record }) => record);
  const read = new Map(records.map((record) => [record, decodeTimer(record.data)]));
  const nowMs = Math.floor(clock.now());
  const own = await calls.call("claim timers", async (store, signal) => {
    // As in a worker, a retry is dropped when its message was cancelled or sent in a newer version.
    const retries = [...read.values()].filter(({ retryOf }) => retryOf);
    if (retries.length > 0) {
      const outdated = await outdatedAmong(store, retries, nowMs, signal);
      if (outdated.size > 0) {
        await store.remove(records.filter((one) => outdated.has(read.get(one)!)), signal);
      }
    }
    await store.postpone(records, 0, signal);
    const claim = { queues: [records[0]!.queue], nowMs: 0, max: 2 * PAGE, maxBytes: 2 ** 30 };
    const claimed = await store.claim({ ...claim, untilMs: nowMs + LEASE_MS }, signal);
    // A worker that was faster sends the others.
    const versions = new Map(claimed.timers.map(({ id, version }) => [id, version]));
    return records.filter(({ id, version }) => versions.get(id) === version);
  });
  if (own.length === 0) return [];
  const outcomes = await publish(timers[0]!.target, own.map((one) => read.get(one)!.message));
  const { confirmed, failed } = Object.groupBy(own, (_, at) => outcomes[at]!.status);
  if (confirmed) {
    const changes = confirmed.flatMap((one) => {
      const { messageVersion, retryOf } = read.get(one)!;
      return messageVersion && !retryOf ? outdating(one.id, messageVersion) : [];
    });
    await calls.call("remove released timers", async (store, signal) => {
      if (changes.length > 0) await store.change(changes, nowMs, signal).catch(() => {});
      await store.remove(confirmed, signal);
    });
    link.counts.forget();
  }
  if (failed) {
    // They get their time back, and can be cancelled again. Without `swap` they are due after the lease.
    const swaps = failed.map((record) => ({ expected: record, timers: [record] }));
    await calls.call(
      "store a timer",
      async (store, signal) => await store.swap?.(swaps, signal, true),
    );
  }
  return outcomes.flatMap((outcome) => "error" in outcome ? [outcome.error] : []);
}

/** Stores the timers of an export, byte for byte. One that has the same id by now is newer, and stays. */
export async function restoreTimers(
  { calls, counts, names, host }: Link,
  timers: readonly (Timer & {
    readonly messageId: string;
    readonly cancelable: boolean;
    readonly isRetry: boolean;
  })[],
): Promise<void> {
  const [records, unique] = [new Map<string, StoredTimer>(), uuid().replaceAll("-", "")];
  for (
    const [at, { queue, dueAtMs, message, messageId, cancelable, isRetry }] of timers.entries()
  ) {
    host.transport.forCompanion?.checkName?.(queue);
    // Timers of one time leave in the order of their ids.
    const version = unique + `${at}`.padStart(4, "0");
    const id = cancelable && messageId ? names.timerOf(messageId) : version;
    const data = encodeTimer({
      queue,
      dueAtMs,
      message: { ...message, timer: { ...message.timer, writeId: version } },
      messageVersion: identityOf(message.body)?.version,
      retryOf: isRetry ? names.timerOf(messageId) : undefined,
    });
    records.set(id, { id, version, queue: names.of(queue), dueAtMs, data });
  }
  const swaps = [...records.values()].map((record) => ({ expected: null, timers: [record] }));
  await calls.call<unknown>(
    "store a timer",
    (store, signal) => store.swap?.(swaps, signal) ?? store.put([...records.values()], signal),
  );
  counts.forget();
}
