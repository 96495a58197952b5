/**
 * Counts crashes in the properties of the subscription, because the broker counts none. Other clients ignore them.
 *
 * A worker enters its name while it has a consumer. A name without a consumer is a dead worker, and the broker
 * delivers its messages next. The worker that gets them lists them, and runs them like any others. If it dies too,
 * they become suspects. A suspect gets a count of its own while it runs alone.
 *
 * @module
 */

import { messageOf, Once, toHex, type TransportContext } from "@bq/core/transport";
import type { Admin, SubscriptionState } from "./admin.ts";
import { isUnsupported } from "./errors.ts";
import { isBefore, type Position } from "./ids.ts";
import { idOf, type PulsarReceived } from "./message.ts";
import type { Topic } from "./topics.ts";

/** A worker: how many messages it runs at a time and, once it is found dead, when that was. */
const WORKER = "bq-worker.";
/** A transport: the ids of the messages that it has inherited from a dead worker. */
const INHERITED = "bq-inherited.";
/** The time at which the last suspect was added or cleared, and the ids of all. */
const SUSPECTS = "bq-suspects";
/** A message: its crashes, when that was written, and the transport that runs it alone. */
const CRASHES = "bq-crashes.";
/** The messages of a dead worker go to all others. Each may learn of it for this many milliseconds. */
const DEAD_FOR_MS = 10_000;
/** A message that arrives this many milliseconds after a dead worker was found is not one of its messages. */
const INHERIT_FOR_MS = 60_000;
/** After a lost connection the others may not be back yet, for this many milliseconds. */
const RECONNECT_MS = 60_000;
/** Shortest interval between two looks that redelivered messages cause, in milliseconds. */
const LOOK_INTERVAL_MS = 1_000;
/** Most messages with a count; the oldest are forgotten. */
const MAX_COUNTS = 100;
/** Most ids in a list; the oldest are forgotten. */
const MAX_IDS = 2_000;
/** A suspect that was acknowledged before the crash never comes. So an unchanged list ends after this many milliseconds. */
const SUSPECTS_FOR_MS = 86_400_000;
/** A write replaces all properties. Beside other workers it is checked after its own time and this many milliseconds. */
const CHECK_AFTER_MS = 30;
const MAX_WRITES = 4;
/** A failed write is repeated at the first message that arrives this many milliseconds later. */
const RETRY_AFTER_MS = 10_000;

/** The notes of one transport on one queue. They outlive a subscription. No method rejects. */
export class CrashNotes {
  readonly #admin: Admin;
  readonly #topic: Topic;
  readonly #context: TransportContext;
  readonly #self: string;
  /** The names of its open subscriptions, each with the number of messages that it runs at a time. */
  readonly #workers: Map<string, number> = new Map();
  /** The partition that keeps the properties. */
  #home: Topic | undefined;
  #joins = 0;
  #deadSeen: ReadonlySet<string> = new Set();
  /** The number of the next messages that count as those of a dead worker, if they arrive before that time. */
  #toInherit = 0;
  #inheritUntilMs = 0;
  /** The ids of those messages, until they are settled. */
  readonly #inherited: Set<string> = new Set();
  /** The suspects and the counts at the last look, by id. */
  #suspects: Set<string> = new Set();
  #counts: ReadonlyMap<string, number> = new Map();
  #alone: string | undefined;
  /** The counts that are not written yet, by id; undefined clears a suspect. */
  readonly #changes: Map<string, string | undefined> = new Map();
  /** The latest position that has arrived of each partition. */
  readonly #latest: Map<bigint, Position> = new Map();
  #lookedAtMs = -Infinity;
  #lostAtMs = -Infinity;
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

  constructor(admin: Admin, topic: Topic, context: TransportContext) {
    this.#admin = admin;
    this.#topic = topic;
    this.#context = context;
    this.#self = `bq-${toHex(context.bytes(6))}`;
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

  /** Removes a worker before its consumer closes. */
  leave(name: string): Promise<void> {
    return this.#workers.delete(name) ? this.#sync() : Promise.resolve();
  }

  /** Checks after the close of a consumer that no other worker has written its name back. */
  left(): Promise<void> {
    return this.#hasCompany ? this.#sync(true) : Promise.resolve();
  }

  /** Notes a lost connection, which is not a crash. */
  lost(): void {
    this.#lostAtMs = this.#context.clock.elapsed();
  }

  /** Looks for dead workers when a message comes behind a later one. It must wait for the returned promise. */
  arrived({ stored }: PulsarReceived): Promise<void> | undefined {
    if (stored === undefined) return undefined;
    // No message waits for an admin API that may still be down.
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

  /** Lists a message if it is taken to be of a dead worker. It must wait for the returned promise. */
  inherit(received: PulsarReceived): Promise<void> | undefined {
    if (this.#toInherit === 0) return undefined;
    const id = idOf(received);
    if (id === undefined || this.#inherited.has(id)) return undefined;
    this.#toInherit--;
    if (this.#context.clock.elapsed() > this.#inheritUntilMs) return undefined;
    this.#inherited.add(id);
    return this.#listing ??= this.#sync();
  }

  /** Takes a message off this transport's list. That needs no write, because an acknowledged one never comes again. */
  settled(received: PulsarReceived): void {
    if (this.#inherited.size > 0) this.#inherited.delete(idOf(received)!);
  }

  /** Returns 1 for a suspect, plus its crashes while it ran alone, and 0 for any other message. */
  crashesOf(received: PulsarReceived): number {
    const id = this.#suspects.size + this.#counts.size > 0 ? idOf(received) : undefined;
    return id === undefined ? 0 : this.#counts.get(id) ?? Number(this.#suspects.has(id));
  }

  /** Writes the count that a suspect has if this worker dies now. */
  runsAlone(received: PulsarReceived, crashes: number): Promise<void> {
    const id = this.#alone = idOf(received)!;
    this.#changes.set(id, `${crashes + 1} ${this.#context.clock.now()} ${this.#self}`);
    return this.#sync();
  }

  /** Restores the count of a suspect that was to run alone, and has not started. */
  unstarted(crashes: number): Promise<void> {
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

  #sync(isLast: boolean = false): Promise<void> {
    this.#retryAtMs = Infinity;
    return this.#syncing = this.#syncing.then(() => this.#write(isLast)).catch((error) => {
      this.#retryAtMs = this.#context.clock.elapsed() + RETRY_AFTER_MS;
      if (!isUnsupported(error) || !this.#warned.first()) return;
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

  async #write(isLast: boolean): Promise<void> {
    const { clock, random } = this.#context;
    this.#listing = undefined;
    const changes = new Map(this.#changes);
    const home = this.#home ??= await this.#admin.firstPart(this.#topic);
    // Between its `leave` and its `left`, another worker that goes has most likely stopped with this one.
    let seen = isLast ? this.#consumers : [];
    for (let writes = 0; writes < MAX_WRITES; writes++) {
      const sinceMs = clock.elapsed();
      const state = await this.#admin.subscriptionState(home);
      if (state === undefined) {
        // A topic that is missing for a moment shows no partitions either.
        this.#home = undefined;
        this.#retryAtMs = clock.elapsed() + RETRY_AFTER_MS;
        return;
      }
      // A worker that has gone during the last write may have removed its name just before it.
      const gone = seen.filter((name) => !state.consumers.includes(name));
      const properties = this.#revised(state, changes, gone);
      seen = this.#consumers = state.consumers;
      this.#hasCompany = seen.some((name) => !name.startsWith(this.#self));
      const before = Object.entries(state.properties);
      const isSame = before.length === properties.size &&
        before.every(([key, value]) => properties.get(key) === value);
      if (isSame) break;
      await this.#admin.setProperties(home, Object.fromEntries(properties));
      if (!this.#hasCompany) break;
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
    // This transport lives, so its own run has been no crash.
    this.#counts = new Map(
      counts.map((
        { key, count, runner },
      ) => [key.slice(CRASHES.length), runner === this.#self ? count - 1 : count]),
    );
    for (const key of properties.keys()) {
      const hasLeft = gone.some((name) => (WORKER + name).startsWith(key));
      if (key.startsWith(WORKER + this.#self) || (key.startsWith(WORKER) && hasLeft)) {
        properties.delete(key);
      }
    }
    if (this.#context.clock.elapsed() - this.#lostAtMs >= RECONNECT_MS) {
      this.#findDead(properties, state, counts.flatMap(({ runner }) => runner ?? []));
    }
    this.#reviseSuspects(properties, changes);
    for (const [name, atATime] of this.#workers) properties.set(WORKER + name, String(atATime));
    if (this.#workers.size > 0 && this.#inherited.size > 0) {
      properties.set(INHERITED + this.#self, [...this.#inherited].slice(-MAX_IDS).join(" "));
    }
    return properties;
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

  /** @param runners The transports that run a suspect alone. When one of them dies, it leaves no further suspects. */
  #findDead(
    properties: Map<string, string>,
    { consumers, backlog }: SubscriptionState,
    runners: readonly string[],
  ): void {
    const nowMs = this.#context.clock.now();
    const dead = new Set<string>();
    const most = this.#home!.name === this.#topic.name ? Math.min(backlog, MAX_IDS) : MAX_IDS;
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
      // Workers that die in a row have had the same messages, so their numbers do not add up.
      this.#toInherit = Math.min(Math.max(this.#toInherit, atATime), most);
      this.#inheritUntilMs = this.#context.clock.elapsed() + INHERIT_FOR_MS;
    }
    this.#deadSeen = dead;
  }
}
