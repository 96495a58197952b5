/**
 * Finds and names _ticks_ for the operator tools in `features/operations/`, and records manual
 * runs. A tick is a schedule's next message, which waits in the companion as a _timer_ (a delayed
 * message).
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { Link } from "./link.ts";
import { encodeRecord, readRecord, readRecords, releaseKey } from "./ticks/record.ts";
import { type ListedTimer, timerPages, toListedTimer } from "./timer_changes.ts";

/** The instances that declare a schedule write its record too, so a swap can lose. */
const MAX_SWAP_TRIES = 3;

/** Returns the timer of a schedule's next tick, or throws `invalid_option` if there is none. */
export async function waitingTick(link: Link, name: string): Promise<ListedTimer> {
  const cannotRun = (cause: string): Error =>
    new BabelQueueError("invalid_option", `Cannot run the schedule '${name}': ${cause}`);
  const { record } = await readRecord(link.shared, link.names, name) ?? {};
  if (!record || record.ended) throw cannotRun("there is no such schedule");
  const { queue, timer, nextAtMs } = record;
  const storedTick = await link.shared.read(timer.id);
  if (storedTick) return toListedTimer({ ...storedTick, dueAtMs: nextAtMs ?? 0 }, queue);
  // The following tick has replaced this one, so search for any tick of the schedule.
  const prefix = `${releaseKeyIn(timer.id)}#`;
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
  return ({ record }) => byKey.get(releaseKeyIn(record.id));
}

/** A tick's timer id is `<releaseKey>#<serial>`, and all ticks of a schedule share the key. */
function releaseKeyIn(timerId: string): string {
  return timerId.replace(/#\d+$/, "");
}
