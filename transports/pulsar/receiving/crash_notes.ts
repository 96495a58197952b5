/**
 * Finds the messages that crash their workers. Pulsar redelivers the messages of a dead consumer without counting
 * that, so the workers keep notes in the properties of the subscription. Other clients ignore them.
 *
 * A message is found in three steps:
 *
 * 1. A worker enters its name (`WORKER`) while it has a consumer. So a name without a consumer is a dead worker.
 * 2. The broker delivers the messages of a dead worker next. The worker that gets them lists them (`INHERITED`), and
 *    runs them like any others, because most crashes are not the fault of a message.
 * 3. If that worker dies too, its list joins the suspects (`SUSPECTS`). Before a suspect runs alone, its count is
 *    raised (`CRASHES`). A worker that survives the run removes the count, and a crash leaves it.
 *
 * The broker can only replace all properties at once, and the last write wins. So one worker may erase the note of
 * another, or bring back one that was removed. Every change therefore goes through `#sync`, which reads the
 * properties, works out what they should be, and writes them. Beside other workers, it then reads them again.
 *
 * @module
 */

import { firstOf, messageOf, Once, sleep, toHex, type TransportContext } from "@bq/core/transport";
import { Admin, type SubscriptionState } from "../clients/admin_api.ts";
import type { ExpiryWarnings } from "../clients/expiry_warnings.ts";
import { isUnsupported } from "../errors.ts";
import { isBefore, type Position } from "../clients/ids.ts";
import { idOf, type PulsarReceived } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { Topic } from "../connecting/topics.ts";

/**
 * Followed by the name of a worker. The value is how many messages it runs at a time and, once it is found dead,
 * when that was.
 */
const WORKER = "bq-worker.";
/** Followed by the name of a transport. The value is the ids of the messages that it has got from a dead worker. */
const INHERITED = "bq-inherited.";
/** The value is the time at which the last suspect was added or cleared, and the ids of all suspects. */
const SUSPECTS = "bq-suspects";
/**
 * Followed by the id of a message. The value is its crashes, when that was written, and the transport that runs it
 * alone.
 */
const CRASHES = "bq-crashes.";
/**
 * The messages of a dead worker are spread over all others, and each must learn of its death. So its name stays for
 * this many milliseconds after it was found.
 */
const DEAD_FOR_MS = 10_000;
/** A message that arrives this many milliseconds after a dead worker was found is not one of its messages. */
const INHERIT_FOR_MS = 60_000;
/**
 * When a broker restarts, living workers lose their consumers too. So for this many milliseconds after it has lost
 * its own connection, a transport takes nobody for dead.
 */
const RECONNECT_MS = 60_000;
/** Shortest interval between two looks that redelivered messages cause, in milliseconds. */
const LOOK_INTERVAL_MS = 1_000;
/** Most messages with a count; the oldest are forgotten. */
const MAX_COUNTS = 100;
/** Most ids in a list; the oldest are forgotten. */
const MAX_IDS = 2_000;
/** A suspect that was acknowledged before the crash never comes. So an unchanged list ends after this many milliseconds. */
const SUSPECTS_FOR_MS = 86_400_000;
/**
 * Another worker may have read the properties before a write, and undo it with its own. So a write is checked after
 * as long as it took plus this many milliseconds, or at random up to twice that.
 */
const CHECK_AFTER_MS = 30;
/** Most writes of one sync, while other workers keep undoing them. */
const MAX_WRITES = 4;
/** Most repeats in one sync of a write that the broker refuses, because it overlaps that of another worker. */
const MAX_OVERLAPS = 4;
/** A failed write is repeated at the first message that arrives this many milliseconds later. */
const RETRY_AFTER_MS = 10_000;
/** After a read that took this many milliseconds, a short stop may not have the time to remove its name. */
const SLOW_READ_MS = 300;
/** Longest wait of a stop for a slow admin API, in milliseconds. */
export const SLOW_LEAVE_TIMEOUT_MS = 10_000;

/** The notes of one transport on one queue. They outlive a subscription. No method rejects. */
export class CrashNotes {
  /** Its own, because the requests of the transport's end as soon as that begins to close. */
  readonly #admin: Admin;
  readonly #closed: AbortController = new AbortController();
  readonly #topic: Topic;
  readonly #context: TransportContext;
  readonly #self: string;
  /** The names of its open subscriptions, each with the number of messages that it runs at a time. */
  readonly #workers: Map<string, number> = new Map();
  /** The partition that keeps the properties. */
  #home: Topic | undefined;
  #joins = 0;
  /** The keys of the workers that were dead at the last look, so that each death is acted on once. */
  #deadSeen: ReadonlySet<string> = new Set();
  /** The number of the next messages that count as those of a dead worker, if they arrive before that time. */
  #toInherit = 0;
  #inheritUntilMs = 0;
  /** The ids of those messages, until they are settled. */
  readonly #inherited: Set<string> = new Set();
  /** The keys of the messages that have come since the last death. */
  readonly #inheritedKeys: Set<string | undefined> = new Set();
  /** True when the last read of the properties was slow. */
  #isSlow = false;
  /** True while the properties may hold a name of this transport, and its list of inherited messages. */
  #hasStoredName = false;
  #listsInherited = false;
  /** The suspects and the counts at the last look, by id. */
  #suspects: Set<string> = new Set();
  #counts: ReadonlyMap<string, number> = new Map();
  /** The id of the suspect that runs alone. */
  #alone: string | undefined;
  /** The counts that are not written yet, by id; undefined clears a suspect. */
  readonly #changes: Map<string, string | undefined> = new Map();
  /** The latest position that has arrived of each partition. */
  readonly #latest: Map<bigint, Position> = new Map();
  #lookedAtMs = -Infinity;
  #lostAtMs = -Infinity;
  /** The last sync. Each waits for the one before it. */
  #syncing: Promise<void> = Promise.resolve();
  /** The write that will list what is inherited or cleared now. A group of suspects shares one. */
  #listing: Promise<void> | undefined;
  /** When a failed write is due again. */
  #retryAtMs = Infinity;
  readonly #warned: Once = new Once();
  /** True when the last look has shown a consumer of another transport. */
  #hasCompany = false;
  /** The consumers at the last look. */
  #consumers: readonly string[] = [];

  constructor(
    options: ResolvedOptions,
    topic: Topic,
    context: TransportContext,
    expiryWarnings: ExpiryWarnings,
  ) {
    this.#admin = new Admin(options, context.clock, this.#closed.signal, () => {}, expiryWarnings);
    this.#topic = topic;
    this.#context = context;
    this.#self = `bq-${toHex(context.bytes(6))}`;
  }

  /** True while a death of this transport would make suspects. */
  get listsInherited(): boolean {
    return this.#listsInherited;
  }

  /** Returns a new name of a worker. The names of its consumers must begin with it. */
  newName(): string {
    return `${this.#self}-${++this.#joins}-`;
  }

  /** Enters a worker whose consumer is open, and looks for dead ones. */
  join(name: string, atATime: number): Promise<void> {
    this.#workers.set(name, atATime);
    return this.#sync();
  }

  /**
   * Removes the name of a worker. A name without a consumer would mean a crash, so this comes before the consumer
   * closes.
   */
  leave(name: string): Promise<void> {
    return this.#workers.delete(name) ? this.#sync() : Promise.resolve();
  }

  /**
   * Another worker may have read the properties before `leave`, and written the name back. So where there are
   * others, the name is removed once more after the consumer has closed.
   */
  confirmLeave(): Promise<void> {
    return this.#hasCompany ? this.#sync(true) : Promise.resolve();
  }

  /** Waits for a removal of its names that has outlasted the consumers, and warns if a name may be left. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    if (this.#hasStoredName) {
      const removed = firstOf(this.#syncing, signal, () => {});
      await sleep(this.#context.clock, SLOW_LEAVE_TIMEOUT_MS, removed);
    }
    this.#closed.abort(new Error("the transport is closed"));
    if (!this.#hasStoredName) return;
    const message = "the admin API has not confirmed that the name of this worker is removed " +
      `from the subscription of '${this.#topic.name}', so its stop may count as a crash`;
    this.#context.emit({ type: "warning", code: "transport", message });
  }

  /** Notes that the topic was deleted, so that the properties have another place. */
  topicReplaced(): void {
    this.#home = undefined;
    this.#latest.clear();
  }

  /** Notes a lost connection, which is not a crash. */
  connectionLost(): void {
    this.#lostAtMs = this.#context.clock.elapsed();
  }

  /**
   * A message that comes behind a later one of its partition is a redelivery, perhaps from a worker that has died.
   * So it causes a look at the properties, and must wait for the returned promise.
   */
  arrived({ stored }: PulsarReceived): Promise<void> | undefined {
    if (stored === undefined) return undefined;
    // The last write has failed, and the admin API may still be down. So no message waits for the next try.
    if (this.#retryAtMs < Infinity && this.#context.clock.elapsed() >= this.#retryAtMs) {
      void this.#sync();
    }
    const latest = this.#latest.get(stored.partition);
    if (latest === undefined || !isBefore(stored.position, latest)) {
      return void this.#latest.set(stored.partition, stored.position);
    }
    const nowMs = this.#context.clock.elapsed();
    if (nowMs - this.#lookedAtMs < LOOK_INTERVAL_MS) return undefined;
    this.#lookedAtMs = nowMs;
    return this.#sync();
  }

  /**
   * The broker does not say whose messages it redelivers. So after a death, as many of the next messages as the dead
   * worker ran at a time are listed as its own. Each may end this worker too, so it must wait for the returned
   * promise.
   *
   * With a slow admin API, the list may outlast a clean stop. So of a key that runs one message at a time, only the
   * first is listed then: it starts at once, and a clean stop finishes it.
   */
  listIfFromCrashedWorker(
    received: PulsarReceived,
    runsKeyInTurn: boolean,
  ): Promise<void> | undefined {
    if (this.#toInherit === 0) return undefined;
    const id = idOf(received);
    if (id === undefined || this.#inherited.has(id)) return undefined;
    this.#toInherit--;
    if (this.#context.clock.elapsed() > this.#inheritUntilMs) return undefined;
    if (this.#isSlow && runsKeyInTurn && this.#inheritedKeys.has(received.key)) return undefined;
    this.#inheritedKeys.add(received.key);
    this.#inherited.add(id);
    return this.#listing ??= this.#sync();
  }

  /**
   * Takes a settled message off this transport's list. An acknowledged one never comes again, so the stored list may
   * keep it until the next write.
   */
  settled(received: PulsarReceived): void {
    if (this.#inherited.size > 0) this.#inherited.delete(idOf(received)!);
  }

  /** Returns 1 for a suspect, plus its crashes while it ran alone, and 0 for any other message. */
  crashesOf(received: PulsarReceived): number {
    const id = this.#suspects.size + this.#counts.size > 0 ? idOf(received) : undefined;
    return id === undefined ? 0 : this.#counts.get(id) ?? Number(this.#suspects.has(id));
  }

  /**
   * A worker that dies can write nothing. So the crash is counted before the suspect runs, and `clear` takes it
   * back.
   */
  runsAlone(received: PulsarReceived, crashes: number): Promise<void> {
    const id = this.#alone = idOf(received)!;
    this.#changes.set(id, `${crashes + 1} ${this.#context.clock.now()} ${this.#self}`);
    return this.#sync();
  }

  /** Restores the count of a suspect that was to run alone, and has not started. */
  cancelSoloRun(crashes: number): Promise<void> {
    this.#changes.set(this.#alone!, `${crashes} ${this.#context.clock.now()}`);
    this.#alone = undefined;
    return this.#sync();
  }

  /** True for the suspect that runs alone. */
  isAlone(received: PulsarReceived): boolean {
    return this.#alone !== undefined && this.#alone === idOf(received);
  }

  /** Forgets a suspect that has not ended this worker, or has got its record. */
  clear(received: PulsarReceived): Promise<void> {
    const id = idOf(received)!;
    if (this.#alone === id) this.#alone = undefined;
    this.#suspects.delete(id);
    this.#changes.set(id, undefined);
    return this.#listing ??= this.#sync();
  }

  /**
   * Brings the properties up to date, after the syncs that are under way. A failure leaves the changes for the next
   * one.
   *
   * @param isAfterClose True when a consumer of this transport has just closed.
   */
  #sync(isAfterClose: boolean = false): Promise<void> {
    this.#retryAtMs = Infinity;
    return this.#syncing = this.#syncing.then(() => this.#write(isAfterClose)).catch((error) => {
      this.#retryAtMs = this.#context.clock.elapsed() + RETRY_AFTER_MS;
      if (!isUnsupported(error)) return;
      this.#hasStoredName = this.#listsInherited = false;
      if (!this.#warned.first()) return;
      const message =
        `a message of '${this.#topic.name}' that crashes its worker is redelivered without a ` +
        "limit, because the worker cannot store crash counts in the properties of the " +
        `subscription: ${messageOf(error)}`;
      this.#context.emit({
        type: "warning",
        code: "promiseLimited",
        exception: "pulsarCrashLoop",
        message,
      });
    });
  }

  /**
   * Reads, revises and writes the properties. Beside other workers it repeats that until a read shows nothing to
   * change.
   */
  async #write(isAfterClose: boolean): Promise<void> {
    const { clock, random } = this.#context;
    this.#listing = undefined;
    const changes = new Map(this.#changes);
    const home = this.#home ??= await this.#admin.firstPartition(this.#topic);
    // Workers often stop together. So one whose consumer has gone since `leave` is taken to have stopped, not
    // crashed.
    let seen = isAfterClose ? this.#consumers : [];
    let overlaps = 0;
    for (let writes = 0; writes < MAX_WRITES + overlaps; writes++) {
      const sinceMs = clock.elapsed();
      const state = await this.#admin.subscriptionState(home);
      this.#isSlow = clock.elapsed() - sinceMs > SLOW_READ_MS;
      if (state === undefined) {
        this.#hasStoredName = this.#listsInherited = false;
        // The topic may be missing only for a moment, in which it showed no partitions either. So the partition that
        // keeps the properties is looked up again.
        this.#home = undefined;
        this.#retryAtMs = clock.elapsed() + RETRY_AFTER_MS;
        return;
      }
      // A worker may have removed its name and closed just before the last write, which then brought the name back.
      // So the names of consumers that have gone since the last read are removed.
      const gone = seen.filter((name) => !state.consumers.includes(name));
      const properties = this.#revised(state, changes, gone);
      this.#consumers = state.consumers;
      this.#hasCompany = state.consumers.some((name) => !name.startsWith(this.#self));
      const before = Object.entries(state.properties);
      const isSame = before.length === properties.size &&
        before.every(([key, value]) => properties.get(key) === value);
      const hasName = this.#workers.size > 0;
      const hasList = properties.has(INHERITED + this.#self);
      // A write whose answer is late or lost may still be made.
      this.#hasStoredName ||= hasName;
      this.#listsInherited ||= hasList;
      const isStored = isSame ||
        await this.#admin.setProperties(
          home,
          Object.fromEntries(properties),
          overlaps < MAX_OVERLAPS,
        );
      if (!isStored) {
        overlaps++;
        await clock.sleep(CHECK_AFTER_MS * overlaps * random());
        continue;
      }
      seen = state.consumers;
      this.#hasStoredName = hasName;
      this.#listsInherited = hasList;
      if (isSame || !this.#hasCompany) break;
      await clock.sleep((CHECK_AFTER_MS + clock.elapsed() - sinceMs) * (1 + random()));
    }
    for (const [key, value] of changes) {
      if (this.#changes.get(key) === value) this.#changes.delete(key);
    }
  }

  /** Learns from the properties, and returns what they should be. */
  #revised(
    state: SubscriptionState,
    changes: ReadonlyMap<string, string | undefined>,
    gone: readonly string[],
  ): Map<string, string> {
    const properties = new Map(Object.entries(state.properties));
    const runners = this.#reviseCounts(properties, changes);
    this.#removeNames(properties, gone);
    if (this.#context.clock.elapsed() - this.#lostAtMs >= RECONNECT_MS) {
      this.#findDead(properties, state, runners);
    }
    this.#reviseSuspects(properties, changes);
    for (const [name, atATime] of this.#workers) properties.set(WORKER + name, String(atATime));
    if (this.#workers.size > 0 && this.#inherited.size > 0) {
      properties.set(INHERITED + this.#self, [...this.#inherited].slice(-MAX_IDS).join(" "));
    }
    return properties;
  }

  /**
   * Applies the changed counts and learns the others. Returns the transports that are noted as running a suspect
   * alone.
   */
  #reviseCounts(
    properties: Map<string, string>,
    changes: ReadonlyMap<string, string | undefined>,
  ): string[] {
    for (const [id, value] of changes) {
      if (value === undefined) properties.delete(CRASHES + id);
      else properties.set(CRASHES + id, value);
    }
    const counts = [...properties].filter(([key]) => key.startsWith(CRASHES)).map(
      ([key, value]) => {
        const [count, atMs, runner] = value.split(" ");
        return { key, count: Number(count) || 0, atMs: Number(atMs) || 0, runner };
      },
    ).sort((a, b) => b.atMs - a.atMs);
    for (const { key } of counts.splice(MAX_COUNTS)) properties.delete(key);
    // A count is raised before the run. This transport still lives, so a run of its own was no crash.
    this.#counts = new Map(
      counts.map((
        { key, count, runner },
      ) => [key.slice(CRASHES.length), runner === this.#self ? count - 1 : count]),
    );
    return counts.flatMap(({ runner }) => runner ?? []);
  }

  /**
   * Removes the names that must not be taken for dead: this transport's own, and those of consumers that have just
   * closed.
   */
  #removeNames(properties: Map<string, string>, gone: readonly string[]): void {
    for (const key of properties.keys()) {
      const hasLeft = gone.some((name) => (WORKER + name).startsWith(key));
      if (key.startsWith(WORKER + this.#self) || (key.startsWith(WORKER) && hasLeft)) {
        properties.delete(key);
      }
    }
  }

  /** Makes suspects of what the dead workers had inherited, and removes the cleared ones. */
  #reviseSuspects(
    properties: Map<string, string>,
    changes: ReadonlyMap<string, string | undefined>,
  ): void {
    const nowMs = this.#context.clock.now();
    const [atMs, ...before] = properties.get(SUSPECTS)?.split(" ") ?? [];
    const suspects = this.#suspects = new Set(nowMs - Number(atMs) < SUSPECTS_FOR_MS ? before : []);
    for (const [key, ids] of properties) {
      if (!key.startsWith(INHERITED)) continue;
      const owner = `${WORKER}${key.slice(INHERITED.length)}-`;
      const workers = [...properties.keys()].filter((one) => one.startsWith(owner));
      if (workers.some((one) => !this.#deadSeen.has(one))) continue;
      if (workers.length > 0) ids.split(" ").forEach((id) => suspects.add(id));
      properties.delete(key);
    }
    for (const [id, count] of changes) if (count === undefined) suspects.delete(id);
    const ids = [...suspects].slice(-MAX_IDS).join(" ");
    if (ids === "") properties.delete(SUSPECTS);
    else if (ids !== before.join(" ")) properties.set(SUSPECTS, `${nowMs} ${ids}`);
  }

  /**
   * Marks each name without a consumer as dead, and expects the messages of those that are newly so.
   *
   * @param runners The transports that run a suspect alone. The count of that suspect explains such a death, so no
   * other message is inherited from it.
   */
  #findDead(
    properties: Map<string, string>,
    { consumers, backlog }: SubscriptionState,
    runners: readonly string[],
  ): void {
    const nowMs = this.#context.clock.now();
    const dead = new Set<string>();
    const most = this.#home?.name === this.#topic.name ? Math.min(backlog, MAX_IDS) : MAX_IDS;
    for (const [key, value] of properties) {
      const name = key.slice(WORKER.length);
      if (!key.startsWith(WORKER) || consumers.some((one) => one.startsWith(name))) continue;
      const [atATime = 0, foundAtMs = nowMs] = value.split(" ").map(Number);
      const isNews = Math.abs(nowMs - foundAtMs) < DEAD_FOR_MS && atATime > 0;
      if (!isNews || runners.some((runner) => name.startsWith(runner))) {
        properties.delete(key);
        continue;
      }
      properties.set(key, `${atATime} ${foundAtMs}`);
      dead.add(key);
      if (this.#deadSeen.has(key)) continue;
      // Workers that die in a row have had the same messages. So the largest number counts, not the sum.
      this.#toInherit = Math.min(Math.max(this.#toInherit, atATime), most);
      this.#inheritedKeys.clear();
      this.#inheritUntilMs = this.#context.clock.elapsed() + INHERIT_FOR_MS;
    }
    this.#deadSeen = dead;
  }
}
