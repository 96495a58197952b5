/**
 * Works out which subscription properties a transport should store, from the stored ones and its
 * own notes. `crash_notes.ts` explains the protocol and its terms, and does the reads and writes.
 *
 * Workers of other releases read and write the same properties, so their format must not change.
 *
 * @module
 */

import type { SubscriptionState } from "../clients/admin_api.ts";

/**
 * `bq-worker.<worker name>` = `<concurrency> [<when it was found dead>]`. Times in the properties
 * are Unix milliseconds.
 */
const WORKER_PREFIX = "bq-worker.";
/** `bq-inherited.<transport id>` = `<message id> <message id> …` */
const INHERITED_PREFIX = "bq-inherited.";
/** `bq-suspects` = `<when the list last changed> <message id> <message id> …` */
const SUSPECTS_KEY = "bq-suspects";
/** `bq-crashes.<message id>` = `<count> <when it was written> [<transport id of the solo run>]` */
const CRASHES_PREFIX = "bq-crashes.";
/**
 * How long a worker's name stays in the properties after it was found dead. Its messages are spread
 * over all other workers, so each of them must get a chance to notice the death.
 */
const KEEP_DEAD_NAME_MS = 10_000;
/** Maximum number of stored crash counts. The oldest are dropped. */
const MAX_CRASH_COUNTS = 100;
/** Maximum number of message ids in a list. The oldest are dropped. */
export const MAX_LISTED_IDS = 2_000;
/**
 * A suspect that was acknowledged before the crash is never redelivered, and so never cleared. The
 * suspect list therefore expires if it stays unchanged for this long.
 */
const SUSPECTS_TTL_MS = 86_400_000;

/** What one transport knows when it reads the properties. */
export interface LocalNotes {
  readonly transportId: string;
  readonly concurrencyByWorker: ReadonlyMap<string, number>;
  readonly inheritedIds: ReadonlySet<string>;
  /** The `deadWorkerKeys` of the previous revision. */
  readonly deadWorkerKeys: ReadonlySet<string>;
  /** New `bq-crashes` values, by message id. Undefined clears the suspect and its count. */
  readonly countChanges: ReadonlyMap<string, string | undefined>;
  /** The consumers that are assumed to have stopped cleanly. */
  readonly closedConsumers: readonly string[];
  /** False while live workers may lack a consumer, as after a broker restart. */
  readonly mayDeclareDead: boolean;
  readonly nowMs: number;
}

interface Deaths {
  readonly deadWorkerKeys: ReadonlySet<string>;
  /** How many messages the newly dead workers may have been running. 0 if no death is new. */
  readonly orphanCount: number;
}

/** The properties to write, and what they say about workers and messages. */
export interface Revision extends Deaths {
  readonly properties: ReadonlyMap<string, string>;
  readonly crashCounts: ReadonlyMap<string, number>;
  readonly suspects: Set<string>;
  /** True if `properties` has an inherited list of this transport. */
  readonly hasInheritedList: boolean;
}

/** Merges a transport's notes into a copy of the stored properties. Changes neither argument. */
export function reviseProperties(state: SubscriptionState, local: LocalNotes): Revision {
  const properties = new Map(Object.entries(state.properties));
  const { crashCounts, soloTransportIds } = reviseCounts(properties, local);
  removeOwnAndClosed(properties, local);
  let deaths: Deaths = { deadWorkerKeys: local.deadWorkerKeys, orphanCount: 0 };
  if (local.mayDeclareDead) {
    deaths = markDeadWorkers(properties, state.consumers, soloTransportIds, local);
  }
  const suspects = reviseSuspects(properties, deaths.deadWorkerKeys, local);

  for (const [name, concurrency] of local.concurrencyByWorker) {
    properties.set(WORKER_PREFIX + name, String(concurrency));
  }
  const listKey = INHERITED_PREFIX + local.transportId;
  if (local.concurrencyByWorker.size > 0 && local.inheritedIds.size > 0) {
    properties.set(listKey, [...local.inheritedIds].slice(-MAX_LISTED_IDS).join(" "));
  }
  const hasInheritedList = properties.has(listKey);
  return { ...deaths, properties, crashCounts, suspects, hasInheritedList };
}

/**
 * Applies `countChanges` to the stored crash counts. Returns the counts by message id, and
 * the ids of the transports that are recorded as being in a solo run.
 */
function reviseCounts(
  properties: Map<string, string>,
  { countChanges, transportId }: LocalNotes,
): { crashCounts: Map<string, number>; soloTransportIds: string[] } {
  for (const [id, value] of countChanges) {
    if (value === undefined) properties.delete(CRASHES_PREFIX + id);
    else properties.set(CRASHES_PREFIX + id, value);
  }
  const counts = [...properties].filter(([key]) => key.startsWith(CRASHES_PREFIX)).map(
    ([key, value]) => {
      const [count, atMs, runner] = value.split(" ");
      return { key, count: Number(count) || 0, atMs: Number(atMs) || 0, runner };
    },
  ).sort((a, b) => b.atMs - a.atMs);
  for (const { key } of counts.splice(MAX_CRASH_COUNTS)) properties.delete(key);
  // A count is raised before the solo run. This transport is alive, so its own run did not crash.
  const crashCounts = new Map(
    counts.map((
      { key, count, runner },
    ) => [key.slice(CRASHES_PREFIX.length), runner === transportId ? count - 1 : count]),
  );
  return { crashCounts, soloTransportIds: counts.flatMap(({ runner }) => runner ?? []) };
}

/**
 * Removes the worker names that must not be mistaken for dead: this transport's own names, and
 * those of workers whose consumers have just closed.
 */
function removeOwnAndClosed(
  properties: Map<string, string>,
  { closedConsumers, transportId }: LocalNotes,
): void {
  for (const key of properties.keys()) {
    const hasLeft = closedConsumers.some((name) => (WORKER_PREFIX + name).startsWith(key));
    if (
      key.startsWith(WORKER_PREFIX + transportId) ||
      (key.startsWith(WORKER_PREFIX) && hasLeft)
    ) {
      properties.delete(key);
    }
  }
}

/** Turns the inherited messages of dead workers into suspects, and drops cleared suspects. */
function reviseSuspects(
  properties: Map<string, string>,
  deadWorkerKeys: ReadonlySet<string>,
  { countChanges, nowMs }: LocalNotes,
): Set<string> {
  const [changedAtMs, ...storedIds] = properties.get(SUSPECTS_KEY)?.split(" ") ?? [];
  const suspects = new Set(
    nowMs - Number(changedAtMs) < SUSPECTS_TTL_MS ? storedIds : [],
  );
  for (const [key, ids] of properties) {
    if (!key.startsWith(INHERITED_PREFIX)) continue;
    const ownerKeyPrefix = `${WORKER_PREFIX}${key.slice(INHERITED_PREFIX.length)}-`;
    const ownerKeys = [...properties.keys()].filter((workerKey) =>
      workerKey.startsWith(ownerKeyPrefix)
    );
    // Keep the list while its transport has a live worker. If all its workers are dead, the ids
    // become suspects. If the transport has no registered name, as after a clean stop, drop the
    // list. This transport's own list is dropped too, and `reviseProperties` rebuilds it.
    if (ownerKeys.some((workerKey) => !deadWorkerKeys.has(workerKey))) continue;
    if (ownerKeys.length > 0) ids.split(" ").forEach((id) => suspects.add(id));
    properties.delete(key);
  }
  for (const [id, count] of countChanges) if (count === undefined) suspects.delete(id);
  const ids = [...suspects].slice(-MAX_LISTED_IDS).join(" ");
  if (ids === "") properties.delete(SUSPECTS_KEY);
  else if (ids !== storedIds.join(" ")) properties.set(SUSPECTS_KEY, `${nowMs} ${ids}`);
  return suspects;
}

/**
 * Marks each worker name without a consumer as dead.
 *
 * @param soloTransportIds The transports that are in a solo run. If one of them has died, the
 *   suspect's crash count already explains the death, so nothing is inherited from it.
 */
function markDeadWorkers(
  properties: Map<string, string>,
  consumers: readonly string[],
  soloTransportIds: readonly string[],
  { deadWorkerKeys, nowMs }: LocalNotes,
): Deaths {
  const deadKeys = new Set<string>();
  let orphanCount = 0;
  for (const [key, value] of properties) {
    const name = key.slice(WORKER_PREFIX.length);
    if (
      !key.startsWith(WORKER_PREFIX) || consumers.some((consumer) => consumer.startsWith(name))
    ) continue;
    const [concurrency = 0, foundDeadAtMs = nowMs] = value.split(" ").map(Number);
    const isRecentDeath = Math.abs(nowMs - foundDeadAtMs) < KEEP_DEAD_NAME_MS && concurrency > 0;
    if (!isRecentDeath || soloTransportIds.some((runner) => name.startsWith(runner))) {
      properties.delete(key);
      continue;
    }
    properties.set(key, `${concurrency} ${foundDeadAtMs}`);
    deadKeys.add(key);
    if (deadWorkerKeys.has(key)) continue;
    // Workers that die one after another had the same messages, so take the maximum, not the sum.
    orphanCount = Math.max(orphanCount, concurrency);
  }
  return { deadWorkerKeys: deadKeys, orphanCount };
}
