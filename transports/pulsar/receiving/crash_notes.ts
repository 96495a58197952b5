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
 * The broker can only replace all properties together, and the last write wins. So a worker may
 * erase another worker's note, or restore a note that was removed. Every change therefore goes
 * through a _sync_, which reads the properties, works out what they should be, and writes them. If
 * other workers are connected, the sync then reads the properties again to verify its write.
 *
 * For each queue, a transport picks a random _transport id_ of the form `bq-<hex>`. Each time it
 * subscribes to that queue, it takes a new worker name, `<transport id>-<n>-`, which in turn is the
 * prefix of that worker's consumer names.
 *
 * @module
 */

import { firstOf, messageOf, Once, sleep, toHex, type TransportContext } from "@bq/core/transport";
import { Admin, type SubscriptionState } from "../clients/admin_api.ts";
import type { ExpiryWarnings } from "../clients/expiry_warnings.ts";
import { isUnsupported } from "../errors.ts";
import { isBefore, type Position } from "../clients/ids.ts";
import { formatMessageId, type PulsarReceived } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { Topic } from "../connecting/topics.ts";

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
/** A message counts as inherited only if it arrives within this time after a death is noticed. */
const INHERIT_FOR_MS = 60_000;
/**
 * When a broker restarts, live workers lose their consumers too. So a transport that has lost its
 * own connection declares no worker dead for this long.
 */
const RECONNECT_GRACE_MS = 60_000;
/** Minimum interval between two syncs that are triggered by redeliveries. */
const REDELIVERY_SYNC_INTERVAL_MS = 1_000;
/** Maximum number of stored crash counts. The oldest are dropped. */
const MAX_CRASH_COUNTS = 100;
/** Maximum number of message ids in a list. The oldest are dropped. */
const MAX_LISTED_IDS = 2_000;
/**
 * A suspect that was acknowledged before the crash is never redelivered, and so never cleared. The
 * suspect list therefore expires if it stays unchanged for this long.
 */
const SUSPECTS_TTL_MS = 86_400_000;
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
  /** How many more messages count as inherited, provided they arrive by `#inheritUntilMs`. */
  #remainingToInherit = 0;
  #inheritUntilMs = 0;
  /** The ids of the inherited messages that are not settled yet. */
  readonly #inheritedIds: Set<string> = new Set();
  /** The ordering keys of the messages inherited since the last death. */
  readonly #inheritedMessageKeys: Set<string | undefined> = new Set();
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
    return `${this.#transportId}-${++this.#lastWorkerNumber}-`;
  }

  /** Registers a worker, whose consumer must already be open, and checks for dead workers. */
  join(name: string, concurrency: number): Promise<void> {
    this.#concurrencyByWorker.set(name, concurrency);
    return this.#sync();
  }

  /** Unregisters a worker. Call it before the consumer closes, or the stop looks like a crash. */
  leave(name: string): Promise<void> {
    return this.#concurrencyByWorker.delete(name) ? this.#sync() : Promise.resolve();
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
      const removed = firstOf(this.#lastSync, signal, () => {});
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
      return void this.#highestPositions.set(stored.partition, stored.position);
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
    if (this.#remainingToInherit === 0) return undefined;
    const id = formatMessageId(received);
    if (id === undefined || this.#inheritedIds.has(id)) return undefined;
    this.#remainingToInherit--;
    if (this.#context.clock.elapsed() > this.#inheritUntilMs) return undefined;
    if (this.#wasLastReadSlow && runsKeysSerially && this.#inheritedMessageKeys.has(received.key)) {
      return undefined;
    }
    this.#inheritedMessageKeys.add(received.key);
    this.#inheritedIds.add(id);
    return this.#queuedSync ??= this.#sync();
  }

  /**
   * Removes a settled message from the inherited list. An acknowledged message is never
   * redelivered, so the stored list may keep its id until the next sync.
   */
  settled(received: PulsarReceived): void {
    if (this.#inheritedIds.size > 0) this.#inheritedIds.delete(formatMessageId(received)!);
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
    const id = this.#soloRunId = formatMessageId(received)!;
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
    return this.#queuedSync ??= this.#sync();
  }

  /**
   * Queues a sync. If it fails, the changes remain pending for the next sync.
   *
   * @param isAfterClose True if a consumer of this transport has just closed.
   */
  #sync(isAfterClose: boolean = false): Promise<void> {
    this.#retryAtMs = Infinity;
    return this.#lastSync = this.#lastSync.then(() => this.#runSync(isAfterClose)).catch(
      (error) => {
        this.#retryAtMs = this.#context.clock.elapsed() + RETRY_AFTER_MS;
        if (!isUnsupported(error)) return;
        // The admin API is not configured or denies access, so stop tracking stored notes.
        this.#mayHaveStoredName = this.#mayHaveStoredList = false;
        if (!this.#crashLoopWarning.first()) return;
        const message =
          "the worker cannot store crash counts in the subscription's properties, so a message " +
          `in '${this.#topic.name}' that keeps crashing its worker will be redelivered ` +
          `indefinitely. Cause: ${messageOf(error)}`;
        this.#context.emit({
          type: "warning",
          code: "promiseLimited",
          exception: "pulsarCrashLoop",
          message,
        });
      },
    );
  }

  /**
   * Reads, revises and writes the properties. If other workers are connected, it repeats these
   * steps until a read shows that nothing needs to change.
   */
  async #runSync(isAfterClose: boolean): Promise<void> {
    const { clock, random } = this.#context;
    this.#queuedSync = undefined;
    const countChanges = new Map(this.#pendingCounts);
    const notesTopic = this.#notesTopic ??= await this.#admin.firstPartition(this.#topic);
    // Workers often stop together. So after a close, a worker whose consumer has disappeared since
    // the sync in `leave` is assumed to have stopped cleanly.
    let previousConsumers = isAfterClose ? this.#consumersAtLastRead : [];
    let overlaps = 0;
    for (let writes = 0; writes < MAX_WRITES_PER_SYNC + overlaps; writes++) {
      const readStartMs = clock.elapsed();
      const state = await this.#admin.subscriptionState(notesTopic);
      this.#wasLastReadSlow = clock.elapsed() - readStartMs > SLOW_READ_MS;
      if (state === undefined) {
        this.#mayHaveStoredName = this.#mayHaveStoredList = false;
        // The subscription was not found. The topic may be missing only briefly, and would then
        // also have looked unpartitioned. So look up `#notesTopic` again next time.
        this.#notesTopic = undefined;
        this.#retryAtMs = clock.elapsed() + RETRY_AFTER_MS;
        return;
      }
      // Another worker may have removed its name and closed just before this sync's last write,
      // which restored the name. So remove the names of consumers that closed since the last read.
      const closedConsumers = previousConsumers.filter((name) => !state.consumers.includes(name));
      const properties = this.#reviseProperties(state, countChanges, closedConsumers);
      this.#consumersAtLastRead = state.consumers;
      this.#hasOtherConsumers = state.consumers.some((name) => !name.startsWith(this.#transportId));
      const storedEntries = Object.entries(state.properties);
      const isUnchanged = storedEntries.length === properties.size &&
        storedEntries.every(([key, value]) => properties.get(key) === value);
      const hasWorkerName = this.#concurrencyByWorker.size > 0;
      const hasInheritedList = properties.has(INHERITED_PREFIX + this.#transportId);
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

  /** Updates this object from the stored properties, and returns the properties to write. */
  #reviseProperties(
    state: SubscriptionState,
    countChanges: ReadonlyMap<string, string | undefined>,
    closedConsumers: readonly string[],
  ): Map<string, string> {
    const properties = new Map(Object.entries(state.properties));
    const soloTransportIds = this.#reviseCounts(properties, countChanges);
    this.#removeOwnAndClosed(properties, closedConsumers);
    if (this.#context.clock.elapsed() - this.#connectionLostAtMs >= RECONNECT_GRACE_MS) {
      this.#findDeadWorkers(properties, state, soloTransportIds);
    }
    this.#reviseSuspects(properties, countChanges);
    for (const [name, concurrency] of this.#concurrencyByWorker) {
      properties.set(WORKER_PREFIX + name, String(concurrency));
    }
    if (this.#concurrencyByWorker.size > 0 && this.#inheritedIds.size > 0) {
      properties.set(
        INHERITED_PREFIX + this.#transportId,
        [...this.#inheritedIds].slice(-MAX_LISTED_IDS).join(" "),
      );
    }
    return properties;
  }

  /**
   * Applies `countChanges` to the stored crash counts, and refreshes `#crashCounts` from them.
   * Returns the ids of the transports that are recorded as being in a solo run.
   */
  #reviseCounts(
    properties: Map<string, string>,
    countChanges: ReadonlyMap<string, string | undefined>,
  ): string[] {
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
    this.#crashCounts = new Map(
      counts.map((
        { key, count, runner },
      ) => [key.slice(CRASHES_PREFIX.length), runner === this.#transportId ? count - 1 : count]),
    );
    return counts.flatMap(({ runner }) => runner ?? []);
  }

  /**
   * Removes the worker names that must not be mistaken for dead: this transport's own names, and
   * those of workers whose consumers have just closed.
   */
  #removeOwnAndClosed(properties: Map<string, string>, closedConsumers: readonly string[]): void {
    for (const key of properties.keys()) {
      const hasLeft = closedConsumers.some((name) => (WORKER_PREFIX + name).startsWith(key));
      if (
        key.startsWith(WORKER_PREFIX + this.#transportId) ||
        (key.startsWith(WORKER_PREFIX) && hasLeft)
      ) {
        properties.delete(key);
      }
    }
  }

  /** Turns the inherited messages of dead workers into suspects, and drops cleared suspects. */
  #reviseSuspects(
    properties: Map<string, string>,
    countChanges: ReadonlyMap<string, string | undefined>,
  ): void {
    const nowMs = this.#context.clock.now();
    const [changedAtMs, ...storedIds] = properties.get(SUSPECTS_KEY)?.split(" ") ?? [];
    const suspects = this.#suspects = new Set(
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
      // list. This transport's own list is dropped too, and `#reviseProperties` rebuilds it.
      if (ownerKeys.some((workerKey) => !this.#deadWorkerKeys.has(workerKey))) continue;
      if (ownerKeys.length > 0) ids.split(" ").forEach((id) => suspects.add(id));
      properties.delete(key);
    }
    for (const [id, count] of countChanges) if (count === undefined) suspects.delete(id);
    const ids = [...suspects].slice(-MAX_LISTED_IDS).join(" ");
    if (ids === "") properties.delete(SUSPECTS_KEY);
    else if (ids !== storedIds.join(" ")) properties.set(SUSPECTS_KEY, `${nowMs} ${ids}`);
  }

  /**
   * Marks each worker name without a consumer as dead, and prepares to inherit the messages of the
   * workers that are newly dead.
   *
   * @param soloTransportIds The transports that are in a solo run. If one of them has died, the
   *   suspect's crash count already explains the death, so nothing is inherited from it.
   */
  #findDeadWorkers(
    properties: Map<string, string>,
    { consumers, backlog }: SubscriptionState,
    soloTransportIds: readonly string[],
  ): void {
    const nowMs = this.#context.clock.now();
    const deadKeys = new Set<string>();
    // `backlog` covers only `#notesTopic`, so it is an upper bound only for an unpartitioned topic.
    const maxToInherit = this.#notesTopic?.name === this.#topic.name
      ? Math.min(backlog, MAX_LISTED_IDS)
      : MAX_LISTED_IDS;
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
      if (this.#deadWorkerKeys.has(key)) continue;
      // Workers that die one after another had the same messages, so take the maximum, not the sum.
      this.#remainingToInherit = Math.min(
        Math.max(this.#remainingToInherit, concurrency),
        maxToInherit,
      );
      this.#inheritedMessageKeys.clear();
      this.#inheritUntilMs = this.#context.clock.elapsed() + INHERIT_FOR_MS;
    }
    this.#deadWorkerKeys = deadKeys;
  }
}
