/**
 * Finds the messages that crash their workers. Pulsar redelivers a dead consumer's messages without
 * counting the redelivery. So workers keep their own _notes_ in the subscription's properties,
 * through the admin API. Other clients ignore these properties.
 *
 * 1. A worker registers its name while it has a consumer. A registered name without a consumer
 *    therefore means that a worker has died.
 * 2. The broker redelivers the dead worker's messages next. A worker that receives them lists them
 *    as _inherited_, and runs them normally, because most crashes are not caused by a message.
 * 3. If that worker dies too, the messages on its list become _suspects_. A suspect runs alone (a
 *    _solo run_), and its crash count is raised beforehand. A worker that survives the run removes
 *    the count, whereas a crash leaves it in place.
 *
 * A clean stop looks like a crash if the admin API does not confirm that the name was removed.
 * After two such stops in a row, unfinished messages can become suspects, but they are not
 * dead-lettered for that reason.
 *
 * The broker can only replace all properties together, and the last write wins. So a worker may
 * erase another worker's note, or restore a note that was removed. Every change therefore goes
 * through a _sync_, which reads the properties, works out what they should be, and writes them. If
 * other workers are connected, the sync then reads the properties again to verify its write.
 * `crash_properties.ts` has the format of the properties, and the rules for revising them.
 *
 * For each queue, a transport picks a random _transport id_ of the form `bq-<hex>`. Each time it
 * subscribes to that queue, it takes a new worker name, `<transport id>-<n>-`, which in turn is the
 * prefix of that worker's consumer names.
 *
 * @module
 */

import {
  messageOf,
  Once,
  raceAbort,
  sleep,
  toHex,
  type TransportContext,
} from "@bq/core/transport";
import { Admin } from "../clients/admin_api.ts";
import type { ExpiryWarnings } from "../clients/expiry_warnings.ts";
import { isUnsupported } from "../errors.ts";
import { isBefore, type Position } from "../clients/ids.ts";
import { formatMessageId, type PulsarReceived } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { Topic } from "../connecting/topics.ts";
import { MAX_LISTED_IDS, reviseProperties, type Revision } from "./crash_properties.ts";

/** A message counts as inherited only if it arrives within this time after a death is noticed. */
const INHERIT_FOR_MS = 60_000;
/**
 * When a broker restarts, live workers lose their consumers too. So a transport that has lost its
 * own connection declares no worker dead for this long.
 */
const RECONNECT_GRACE_MS = 60_000;
/** Minimum interval between two syncs that are triggered by redeliveries. */
const REDELIVERY_SYNC_INTERVAL_MS = 1_000;
/**
 * Another worker may read the properties just before this worker's write, and then overwrite it.
 * So a write is verified after a pause of (this delay + the duration of the read and write), times
 * a random factor of 1 to 2. This is also the base of the backoff after overlapping writes.
 */
const VERIFY_DELAY_MS = 30;
/** Maximum number of writes in one sync, if other workers keep undoing them. */
const MAX_WRITES_PER_SYNC = 4;
/** Maximum retries per sync of a write that the broker refuses for overlapping another write. */
const MAX_OVERLAP_RETRIES = 4;
/** A failed sync is retried when a message arrives at least this long afterwards. */
const RETRY_AFTER_MS = 10_000;
/** If a read takes longer than this, a quick stop may have no time to remove the worker's name. */
const SLOW_READ_MS = 300;
/** How long a stop waits at most for a slow admin API to remove the worker's name. */
export const SLOW_LEAVE_TIMEOUT_MS = 10_000;

/** The messages taken over from dead workers. Each death starts a new value with the same `ids`. */
interface Inheritance {
  /** How many more messages count as inherited, provided they arrive by `untilMs`. */
  remaining: number;
  readonly untilMs: number;
  /** The ids of the inherited messages that are not settled yet. */
  readonly ids: Set<string>;
  /** The ordering keys of the messages inherited since the last death. */
  readonly keys: Set<string | undefined>;
}

/** One transport's notes on one queue. They outlive a resubscribe. No method rejects. */
export class CrashNotes {
  /** A separate admin client, because the transport's aborts its requests when closing begins. */
  readonly #admin: Admin;
  readonly #closed: AbortController = new AbortController();
  readonly #topic: Topic;
  readonly #context: TransportContext;
  readonly #transportId: string;
  /** This transport's registered worker names, each with its concurrency. */
  readonly #concurrencyByWorker: Map<string, number> = new Map();
  /** Where the properties are stored: the first partition, or the topic if it is unpartitioned. */
  #notesTopic: Topic | undefined;
  #lastWorkerNumber = 0;
  /** The property keys of the workers last found dead, so that each death is handled only once. */
  #deadWorkerKeys: ReadonlySet<string> = new Set();
  #inheritance: Inheritance = { remaining: 0, untilMs: 0, ids: new Set(), keys: new Set() };
  #wasLastReadSlow = false;
  /** Whether the stored properties may contain this transport's worker names or inherited list. */
  #mayHaveStoredName = false;
  #mayHaveStoredList = false;
  /** The suspects and their crash counts as of the last sync, by message id. */
  #suspects: Set<string> = new Set();
  #crashCounts: ReadonlyMap<string, number> = new Map();
  /** The message id of the suspect in the current solo run, if any. */
  #soloRunId: string | undefined;
  /** Unwritten `bq-crashes` values, by message id. Undefined clears the suspect and its count. */
  readonly #pendingCounts: Map<string, string | undefined> = new Map();
  /** The highest position that has arrived, by partition. */
  readonly #highestPositions: Map<bigint, Position> = new Map();
  #redeliverySyncAtMs = -Infinity;
  #connectionLostAtMs = -Infinity;
  /** The sync that was queued last. Syncs run one at a time, so the next one waits for it. */
  #lastSync: Promise<void> = Promise.resolve();
  /** A queued sync that has not started. Messages inherited or cleared meanwhile all share it. */
  #queuedSync: Promise<void> | undefined;
  /** When to retry a failed sync, or `Infinity` if no retry is needed. */
  #retryAtMs = Infinity;
  readonly #crashLoopWarning: Once = new Once();
  /** True if the last read showed a consumer that does not belong to this transport. */
  #hasOtherConsumers = false;
  /** The names of the subscription's consumers, as of the last read. */
  #consumersAtLastRead: readonly string[] = [];

  constructor(
    options: ResolvedOptions,
    topic: Topic,
    context: TransportContext,
    expiryWarnings: ExpiryWarnings,
  ) {
    this.#admin = new Admin(options, context.clock, this.#closed.signal, expiryWarnings);
    this.#topic = topic;
    this.#context = context;
    this.#transportId = `bq-${toHex(context.bytes(6))}`;
  }

  /** True if an inherited list may be stored, whose messages a crash would turn into suspects. */
  get listsInherited(): boolean {
    return this.#mayHaveStoredList;
  }

  /** Returns a new worker name. The names of that worker's consumers must begin with it. */
  newName(): string {
    this.#lastWorkerNumber++;
    return `${this.#transportId}-${this.#lastWorkerNumber}-`;
  }

  /** Registers a worker, whose consumer must already be open, and checks for dead workers. */
  join(name: string, concurrency: number): Promise<void> {
    this.#concurrencyByWorker.set(name, concurrency);
    return this.#sync();
  }

  /** Unregisters a worker. Call it before the consumer closes, or the stop looks like a crash. */
  leave(name: string): Promise<void> {
    const wasRegistered = this.#concurrencyByWorker.delete(name);
    return wasRegistered ? this.#sync() : Promise.resolve();
  }

  /**
   * Removes the name once more after the consumer has closed, if there are other workers. One of
   * them may have read the properties before `leave`, and then written the name back.
   */
  confirmLeave(): Promise<void> {
    return this.#hasOtherConsumers ? this.#sync(true) : Promise.resolve();
  }

  /** Waits for a pending removal of this transport's names, and warns if a name may remain. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    if (this.#mayHaveStoredName) {
      const removed = raceAbort(this.#lastSync, signal, () => {});
      await sleep(this.#context.clock, SLOW_LEAVE_TIMEOUT_MS, removed);
    }
    this.#closed.abort(new Error("the transport is closed"));
    if (!this.#mayHaveStoredName) return;
    const message =
      "the admin API did not confirm that this worker was unregistered from the subscription to " +
      `'${this.#topic.name}'. Other workers treat a leftover registration as a sign of a crash, ` +
      "so this shutdown may be counted as a crash";
    this.#context.emit({ type: "warning", code: "transport", message });
  }

  /** Forgets the old topic after it was deleted. The new topic may have different partitions. */
  topicReplaced(): void {
    this.#notesTopic = undefined;
    this.#highestPositions.clear();
  }

  /** Records a lost connection, which starts the grace period of `RECONNECT_GRACE_MS`. */
  connectionLost(): void {
    this.#connectionLostAtMs = this.#context.clock.elapsed();
  }

  /**
   * Records an arrival. A message that arrives after a later message of its partition is a
   * redelivery, perhaps from a dead worker, and so triggers a sync. If a promise is returned, the
   * message must not be delivered until it resolves.
   */
  arrived({ stored }: PulsarReceived): Promise<void> | undefined {
    if (stored === undefined) return undefined;
    // Retry a failed sync. The admin API may still be down, so the message does not wait for it.
    if (this.#retryAtMs < Infinity && this.#context.clock.elapsed() >= this.#retryAtMs) {
      void this.#sync();
    }
    const highestPosition = this.#highestPositions.get(stored.partition);
    if (highestPosition === undefined || !isBefore(stored.position, highestPosition)) {
      this.#highestPositions.set(stored.partition, stored.position);
      return undefined;
    }
    const nowMs = this.#context.clock.elapsed();
    if (nowMs - this.#redeliverySyncAtMs < REDELIVERY_SYNC_INTERVAL_MS) return undefined;
    this.#redeliverySyncAtMs = nowMs;
    return this.#sync();
  }

  /**
   * Lists a message as inherited if a worker has just died. The broker does not reveal whose
   * messages it redelivers, so this takes the next N messages, where N is the dead worker's
   * concurrency. Such a message may crash this worker too, so it must not be delivered until the
   * returned promise resolves.
   *
   * With a slow admin API, a clean stop may fail to remove the list, and the listed messages that
   * are unfinished would become suspects. So in that case, if each key runs one message at a time,
   * only a key's first message is listed: it starts immediately, and a clean stop finishes it.
   */
  listIfFromCrashedWorker(
    received: PulsarReceived,
    runsKeysSerially: boolean,
  ): Promise<void> | undefined {
    const inheritance = this.#inheritance;
    if (inheritance.remaining === 0) return undefined;
    const id = formatMessageId(received);
    if (id === undefined || inheritance.ids.has(id)) return undefined;
    inheritance.remaining--;
    if (this.#context.clock.elapsed() > inheritance.untilMs) return undefined;
    if (this.#wasLastReadSlow && runsKeysSerially && inheritance.keys.has(received.key)) {
      return undefined;
    }
    inheritance.keys.add(received.key);
    inheritance.ids.add(id);
    this.#queuedSync ??= this.#sync();
    return this.#queuedSync;
  }

  /**
   * Removes a settled message from the inherited list. An acknowledged message is never
   * redelivered, so the stored list may keep its id until the next sync.
   */
  settled(received: PulsarReceived): void {
    const { ids } = this.#inheritance;
    if (ids.size > 0) ids.delete(formatMessageId(received)!);
  }

  /** Returns 0 for a normal message, and for a suspect 1 plus its crashes in solo runs. */
  crashesOf(received: PulsarReceived): number {
    const id = this.#suspects.size + this.#crashCounts.size > 0
      ? formatMessageId(received)
      : undefined;
    return id === undefined ? 0 : this.#crashCounts.get(id) ?? Number(this.#suspects.has(id));
  }

  /**
   * Announces a solo run, and counts a crash in advance, because a dead worker cannot write. If the
   * worker survives, `clearSuspect` removes the count.
   */
  beginSoloRun(received: PulsarReceived, crashes: number): Promise<void> {
    const id = formatMessageId(received)!;
    this.#soloRunId = id;
    this.#pendingCounts.set(id, `${crashes + 1} ${this.#context.clock.now()} ${this.#transportId}`);
    return this.#sync();
  }

  /** Restores the crash count of a suspect whose solo run was announced but did not start. */
  cancelSoloRun(crashes: number): Promise<void> {
    this.#pendingCounts.set(this.#soloRunId!, `${crashes} ${this.#context.clock.now()}`);
    this.#soloRunId = undefined;
    return this.#sync();
  }

  /** True if the message is the suspect of the current solo run. */
  isInSoloRun(received: PulsarReceived): boolean {
    return this.#soloRunId !== undefined && this.#soloRunId === formatMessageId(received);
  }

  /** Clears a suspect that did not crash this worker, or that was dead-lettered. */
  clearSuspect(received: PulsarReceived): Promise<void> {
    const id = formatMessageId(received)!;
    if (this.#soloRunId === id) this.#soloRunId = undefined;
    this.#suspects.delete(id);
    this.#pendingCounts.set(id, undefined);
    this.#queuedSync ??= this.#sync();
    return this.#queuedSync;
  }

  /**
   * Queues a sync. If it fails, the changes remain pending for the next sync.
   *
   * @param isAfterClose True if a consumer of this transport has just closed.
   */
  #sync(isAfterClose: boolean = false): Promise<void> {
    this.#retryAtMs = Infinity;
    this.#lastSync = this.#lastSync.then(() => this.#runSync(isAfterClose)).catch(
      (error) => {
        this.#retryAtMs = this.#context.clock.elapsed() + RETRY_AFTER_MS;
        if (!isUnsupported(error)) return;
        // The admin API is not configured or denies access, so stop tracking stored notes.
        this.#mayHaveStoredName = false;
        this.#mayHaveStoredList = false;
        if (!this.#crashLoopWarning.first()) return;
        const message =
          "the worker cannot store crash counts in the subscription's properties, so a message " +
          `in '${this.#topic.name}' that keeps crashing its worker will be redelivered ` +
          `indefinitely. Cause: ${messageOf(error)}. To count crashes, set 'adminUrl' to the ` +
          "broker's admin API, and 'credentials' to a token with the 'consume' permission";
        this.#context.emit({
          type: "warning",
          code: "promiseLimited",
          exception: "pulsarCrashLoop",
          message,
        });
      },
    );
    return this.#lastSync;
  }

  /**
   * Reads, revises and writes the properties. If other workers are connected, it repeats these
   * steps until a read shows that nothing needs to change.
   */
  async #runSync(isAfterClose: boolean): Promise<void> {
    const { clock, random } = this.#context;
    this.#queuedSync = undefined;
    const countChanges = new Map(this.#pendingCounts);
    this.#notesTopic ??= await this.#admin.firstPartition(this.#topic);
    const notesTopic = this.#notesTopic;
    // Workers often stop together. So after a close, a worker whose consumer has disappeared since
    // the sync in `leave` is assumed to have stopped cleanly.
    let previousConsumers = isAfterClose ? this.#consumersAtLastRead : [];
    let overlaps = 0;
    for (let writes = 0; writes < MAX_WRITES_PER_SYNC + overlaps; writes++) {
      const readStartMs = clock.elapsed();
      const state = await this.#admin.subscriptionState(notesTopic);
      this.#wasLastReadSlow = clock.elapsed() - readStartMs > SLOW_READ_MS;
      if (state === undefined) {
        this.#mayHaveStoredName = false;
        this.#mayHaveStoredList = false;
        // The subscription was not found. The topic may be missing only briefly, and would then
        // also have looked unpartitioned. So look up `#notesTopic` again next time.
        this.#notesTopic = undefined;
        this.#retryAtMs = clock.elapsed() + RETRY_AFTER_MS;
        return;
      }
      // Another worker may have removed its name and closed just before this sync's last write,
      // which restored the name. So remove the names of consumers that closed since the last read.
      const closedConsumers = previousConsumers.filter((name) => !state.consumers.includes(name));
      const revision = reviseProperties(state, {
        transportId: this.#transportId,
        concurrencyByWorker: this.#concurrencyByWorker,
        inheritedIds: this.#inheritance.ids,
        deadWorkerKeys: this.#deadWorkerKeys,
        countChanges,
        closedConsumers,
        mayDeclareDead: clock.elapsed() - this.#connectionLostAtMs >= RECONNECT_GRACE_MS,
        nowMs: clock.now(),
      });
      this.#adopt(revision, state.backlog);
      const { properties, hasInheritedList } = revision;
      this.#consumersAtLastRead = state.consumers;
      this.#hasOtherConsumers = state.consumers.some((name) => !name.startsWith(this.#transportId));
      const storedEntries = Object.entries(state.properties);
      const isUnchanged = storedEntries.length === properties.size &&
        storedEntries.every(([key, value]) => properties.get(key) === value);
      const hasWorkerName = this.#concurrencyByWorker.size > 0;
      // Set these before writing, because a write can take effect even if its response is lost.
      this.#mayHaveStoredName ||= hasWorkerName;
      this.#mayHaveStoredList ||= hasInheritedList;
      const isStored = isUnchanged ||
        await this.#admin.setProperties(
          notesTopic,
          Object.fromEntries(properties),
          overlaps < MAX_OVERLAP_RETRIES,
        );
      if (!isStored) {
        // The broker refused the write, because it overlapped another worker's write.
        overlaps++;
        await clock.sleep(VERIFY_DELAY_MS * overlaps * random());
        continue;
      }
      previousConsumers = state.consumers;
      this.#mayHaveStoredName = hasWorkerName;
      this.#mayHaveStoredList = hasInheritedList;
      if (isUnchanged || !this.#hasOtherConsumers) break;
      await clock.sleep((VERIFY_DELAY_MS + clock.elapsed() - readStartMs) * (1 + random()));
    }
    // A count that changed again during this sync stays pending.
    for (const [id, value] of countChanges) {
      if (this.#pendingCounts.get(id) === value) this.#pendingCounts.delete(id);
    }
  }

  /** Takes over what a revision has found, and starts to inherit if a worker has just died. */
  #adopt(revision: Revision, backlog: number): void {
    this.#crashCounts = revision.crashCounts;
    this.#suspects = revision.suspects;
    this.#deadWorkerKeys = revision.deadWorkerKeys;
    if (revision.orphanCount === 0) return;

    // `backlog` covers only `#notesTopic`, so it is an upper bound only for an unpartitioned topic.
    const maxToInherit = this.#notesTopic?.name === this.#topic.name
      ? Math.min(backlog, MAX_LISTED_IDS)
      : MAX_LISTED_IDS;
    const { remaining, ids } = this.#inheritance;
    this.#inheritance = {
      remaining: Math.min(Math.max(remaining, revision.orphanCount), maxToInherit),
      untilMs: this.#context.clock.elapsed() + INHERIT_FOR_MS,
      ids,
      keys: new Set(),
    };
  }
}
